/* Converts the page numbers and the memory that Python passes for a read. */
#pragma once
#include "python/api.h"
#include "format/page_reply.h"

/* Parses a list of 1 to READ_PAGES_MAX ascending page numbers. Otherwise returns false, without an exception. */
bool parse_pages(PyObject *list, Pages *pages);

/* Returns the memory of a memoryview of `count` pages, which stays in place while the view exists. This needs the GIL.
 */
u8 *memory_of(PyObject *view, Py_ssize_t count);
