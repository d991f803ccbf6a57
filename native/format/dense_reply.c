#include "format/dense_reply.h"
#include "format/crc32c.h"
#include "format/records.h"
#include "format/zstd_frames.h"
#include "libraries.h"

enum { FIELDS_BYTES_MAX = 2 * (1 + VARINT_BYTES_MAX) }; /* the ID, and the key and length of `dense` */

static Input content_of(const Result *result) {
    return (Input){result->content, (size_t)result->pages.count * PAGE_BYTES};
}

static u32 checksum_of(const Result *result) {
    size_t count = (size_t)result->pages.count;
    u32 crc = extend_checksum(0, (const u8 *)result->pages.numbers, count * sizeof *result->pages.numbers);
    crc = extend_checksum(crc, (const u8 *)result->lsns, count * sizeof *result->lsns);
    return extend_checksum(crc, result->content, content_of(result).left);
}

/* Returns the size of the field; 0 if it does not fit into `capacity`. */
static size_t put_dense(const Result *result, u8 *field, size_t capacity) {
    if (capacity < 4 + (size_t)result->pages.count * VARINT_BYTES_MAX) return 0;
    u8 *to = put32(field, checksum_of(result));
    for (int i = 0; i < result->pages.count; i++) to = put_varint(to, result->lsns[i]);
    size_t head = (size_t)(to - field), frame = zstd_compress(content_of(result), to, capacity - head);
    return frame ? head + frame : 0;
}

size_t make_dense(u8 *reply, size_t size, const Pages *pages) {
    Input ordinary = {reply, size}, rest = ordinary;
    u64 id;
    if (!lz4.stream || !zstd.compress || size <= FIELDS_BYTES_MAX || !take_id(&rest, &id)) return size;
    size_t content_size = (size_t)pages->count * PAGE_BYTES, capacity = size - FIELDS_BYTES_MAX;
    Result result = {.pages = *pages, .content = malloc(content_size + capacity)};
    if (!result.content) return size;
    u8 *field = result.content + content_size;
    size_t field_size = unpack_pages(ordinary, &result) ? put_dense(&result, field, capacity) : 0;
    if (field_size) {
        u8 *to = put_varint(put_varint(put_varint(put_varint(reply, KEY_ID), id), KEY_DENSE), field_size);
        size = (size_t)((u8 *)mempcpy(to, field, field_size) - reply);
    }
    free(result.content);
    return size;
}

bool unpack_dense(Input dense, Result *result) {
    const u8 *crc = take(&dense, 4);
    for (int i = 0; i < result->pages.count; i++)
        if (!take_varint(&dense, &result->lsns[i])) return false;
    return crc && zstd_decompress(dense, result->content, content_of(result).left) && get32(crc) == checksum_of(result);
}
