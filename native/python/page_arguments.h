/* Converts the page numbers, versions and memory that Python passes. */
#pragma once
#include "python/api.h"
#include "format/page_reply.h"

/* Parses a list of 1 to READ_PAGES_MAX ascending page numbers. Otherwise returns false, without an exception. */
bool parse_pages(PyObject *list, Pages *pages);

/* Parses a versions.Version. `data` is borrowed. */
bool parse_version(PyObject *version, u64 *lsn, PyObject **data);

/* Returns the memory of a memoryview of `count` pages, which stays in place while the view exists. This needs the GIL.
 */
u8 *memory_of(PyObject *view, Py_ssize_t count);
