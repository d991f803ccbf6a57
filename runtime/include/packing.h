/* Packs and unpacks pages with the lz4 library inside the Python package of that name, which the Python fallbacks use.
 */
#pragma once
#include "records.h"

static struct {
    void *stream; /* NULL until `load_lz4` has succeeded */
    void (*reset)(void *stream);
    int (*load_dictionary)(void *stream, const u8 *dictionary, int size);
    int (*compress)(void *stream, const u8 *from, u8 *to, int size, int capacity, int acceleration);
    int (*decompress)(const u8 *from, u8 *to, int size, int capacity, const u8 *dictionary, int dictionary_size);
} lz4;

static const u8 ZERO_PAGE[PAGE_BYTES];

static inline bool load_lz4(const char *path) {
    void *(*create)(void) = function_of(path, "LZ4_createStream");
    lz4.reset = function_of(path, "LZ4_resetStream");
    lz4.load_dictionary = function_of(path, "LZ4_loadDict");
    lz4.compress = function_of(path, "LZ4_compress_fast_continue");
    lz4.decompress = function_of(path, "LZ4_decompress_safe_usingDict");
    lz4.stream = create && lz4.reset && lz4.load_dictionary && lz4.compress && lz4.decompress ? create() : NULL;
    return lz4.stream != NULL;
}

/* `load_lz4` as a function of a module. */
static inline PyObject *bind_lz4(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *path;
    return PyArg_ParseTuple(args, "y", &path) ? PyBool_FromLong(load_lz4(path)) : NULL;
}

/* The most bytes that `compress` produces. */
#define PACKED_BYTES_MAX(size) ((size) + (size) / 255 + 16)

/* `before` is a page that serves as the dictionary, or NULL. Returns the packed size. */
static inline u32 compress(const u8 *from, int size, const u8 *before, u8 *to) {
    lz4.reset(lz4.stream);
    if (before) lz4.load_dictionary(lz4.stream, before, PAGE_BYTES);
    return (u32)lz4.compress(lz4.stream, from, to, size, PACKED_BYTES_MAX(size), 1);
}

static inline bool decompress(Input packed, u8 *to, int size, const u8 *before) {
    return packed.left <= INT_MAX &&
           lz4.decompress(packed.at, to, (int)packed.left, size, before, before ? PAGE_BYTES : 0) == size;
}

/* Applies the records to `page`, which holds the earlier content if `has_content`. Otherwise they apply to zeros. */
static inline bool apply_records(Input records, u32 number, u8 *page, bool has_content) {
    const u8 *header = NULL;
    u8 before[PAGE_BYTES];
    for (; records.left; has_content = true) {
        if (!(header = take(&records, RECORD_HEADER))) return false;
        Input payload = {take(&records, get32(header + RECORD_SIZE)), get32(header + RECORD_SIZE)};
        if (!payload.at || (header[RECORD_FLAGS] & FLAG_CPL && !take(&payload, COMMIT_STAMP_BYTES))) return false;
        bool is_whole = header[RECORD_FLAGS] & FLAG_WHOLE_PAGE;
        if (!is_whole) memcpy(before, has_content ? page : ZERO_PAGE, PAGE_BYTES);
        if (!decompress(payload, page, PAGE_BYTES, is_whole ? NULL : before)) return false;
    }
    if (!has_content) memset(page, 0, PAGE_BYTES);
    return !header || (get32(header + RECORD_PAGE) == number &&
                       get32(header + RECORD_CRC) == extend_checksum(0, page, PAGE_BYTES));
}
