/* A local file with one page in each numbered slot: the local cache, or a reader's overlay. */
#pragma once
#include "python/api.h"
#include "format/records.h"

enum { SLOT_BYTES_MAX = PAGE_BYTES + 64 };

/* fast_path.PageFile */
typedef struct {
    int fd;
    u64 slot_bytes;
    PyObject *decrypt; /* borrowed; None without encryption at rest */
} PageFile;

bool parse_page_file(PyObject *tuple, PageFile *file);

/* Reads adjacent slots as they are stored. `flags` is 0 or RWF_NOWAIT. */
bool read_slots(PageFile file, u64 slot, int count, u8 *to, int flags);

/* The caller need not have the GIL. The general path reports any error. */
bool decrypt_page(PageFile file, u64 slot, const u8 *stored, u8 *to);
