/* Packs and unpacks pages with the lz4 library inside the Python package of that name, which the Python fallbacks use.
 */
#pragma once
#include "format/bytes.h"
#include "format/records.h"

static const u8 ZERO_PAGE[PAGE_BYTES];

/* The most bytes that `compress` produces. */
#define PACKED_BYTES_MAX(size) ((size) + (size) / 255 + 16)

/* `before` is a page that serves as the dictionary, or NULL. Returns the packed size. */
u32 compress(void *stream, const u8 *from, int size, const u8 *before, u8 *to);

bool decompress(Input packed, u8 *to, int size, const u8 *before);

/* Applies the records to `page`, which holds the earlier content if `has_content`. Otherwise they apply to zeros. */
bool apply_records(Input records, u32 number, u8 *page, bool has_content);
