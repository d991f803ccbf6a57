/* Integer codecs, and bounds-checked input. */
#pragma once
#include "base.h"

static inline u32 get32(const u8 *at) {
    u32 value;
    memcpy(&value, at, 4);
    return value;
}

static inline u64 get64(const u8 *at) {
    u64 value;
    memcpy(&value, at, 8);
    return value;
}

static inline u8 *put32(u8 *to, u32 value) {
    memcpy(to, &value, 4);
    return to + 4;
}

static inline u8 *put64(u8 *to, u64 value) {
    memcpy(to, &value, 8);
    return to + 8;
}

/* All input is read through `take`. Keys and varints are protobuf's: https://protobuf.dev/programming-guides/encoding
 */

enum { VARINT_BYTES_MAX = 10 };

typedef struct {
    const u8 *at;
    size_t left;
} Input;

/* Consumes the next `size` bytes. Returns NULL if fewer are left. */
static inline const u8 *take(Input *input, u64 size) {
    if (size > input->left) return NULL;
    input->at += size;
    input->left -= size;
    return input->at - size;
}

static inline bool take_key(Input *input, u8 key) { return input->left && *input->at == key && take(input, 1); }

/* Parses a varint. Rejects one that is padded with zeros, or has more than 64 bits. */
static inline bool take_varint(Input *input, u64 *value) {
    *value = 0;
    for (int shift = 0;; shift += 7) {
        const u8 *byte = take(input, 1);
        if (!byte || (shift && !*byte) || (shift == 63 && *byte > 1)) return false;
        *value |= (u64)(*byte & 0x7F) << shift;
        if (*byte < 0x80) return true;
    }
}

static inline bool take_bytes(Input *input, u8 key, Input *field) {
    u64 size;
    if (!take_key(input, key) || !take_varint(input, &size)) return false;
    *field = (Input){take(input, size), size};
    return field->at != NULL;
}

static inline u8 *put_varint(u8 *to, u64 value) {
    for (; value > 0x7F; value >>= 7) *to++ = (u8)(value | 0x80);
    *to = (u8)value;
    return to + 1;
}
