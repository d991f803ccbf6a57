/* Code that the C modules of the storage path share: integer codecs, CRC-32C, and bounds-checked input. */
#pragma once
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <dlfcn.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

/* With the headers of Python 3.12 these take no reference, which a module that also runs on 3.11 needs. */
#undef Py_RETURN_NONE
#undef Py_RETURN_TRUE
#undef Py_RETURN_FALSE
#undef Py_RETURN_NOTIMPLEMENTED
#undef Py_RETURN_RICHCOMPARE
#pragma GCC poison Py_RETURN_NONE Py_RETURN_TRUE Py_RETURN_FALSE Py_RETURN_NOTIMPLEMENTED Py_RETURN_RICHCOMPARE

/* The headers of Python 3.13 no longer choose these variants, without which 3.11 and 3.12 refuse the formats with '#'.
 */
#if PY_VERSION_HEX >= 0x030D0000
#define PyArg_Parse _PyArg_Parse_SizeT
#define PyArg_ParseTuple _PyArg_ParseTuple_SizeT
#define Py_BuildValue _Py_BuildValue_SizeT
#define PyObject_CallFunction _PyObject_CallFunction_SizeT
PyAPI_FUNC(int) PyArg_Parse(PyObject *, const char *, ...);
PyAPI_FUNC(int) PyArg_ParseTuple(PyObject *, const char *, ...);
PyAPI_FUNC(PyObject *) Py_BuildValue(const char *, ...);
PyAPI_FUNC(PyObject *) PyObject_CallFunction(PyObject *, const char *, ...);
#endif

#if __BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__
#error "the C modules need a little-endian machine"
#endif

typedef unsigned long long u64;
typedef uint32_t u32;
typedef uint8_t u8;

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

/* Appends `item`, and drops the caller's reference to it. */
static inline bool append_new(PyObject *list, PyObject *item) {
    bool added = item && PyList_Append(list, item) == 0;
    Py_XDECREF(item);
    return added;
}

/* Looks up a function in an extension module that is already loaded, or in a library that it uses. Returns NULL if
 * there is none. */
static inline void *function_of(const char *path, const char *name) {
    void *library = dlopen(path, RTLD_NOW | RTLD_NOLOAD);
    return library ? dlsym(library, name) : NULL;
}

/* Returns XXH3 from the Python package xxhash, or NULL. The first function exists only on x86-64, where it selects the
 * widest SIMD instructions of the CPU. */
static inline void *xxh3_in(const char *path) {
    return function_of(path, "XXH3_64bits_dispatch") ?: function_of(path, "XXH3_64bits");
}

/* CRC-32C, as volume/page.py computes it */

#if defined(__x86_64__)
#include <nmmintrin.h>
#define CRC_TARGET __attribute__((target("sse4.2")))
#define HAS_CRC_INSTRUCTION() __builtin_cpu_supports("sse4.2")
#define CRC_OF_WORD(crc, word) (u32) _mm_crc32_u64(crc, word)
#define CRC_OF_BYTE(crc, byte) _mm_crc32_u8(crc, byte)
#elif defined(__aarch64__)
#include <arm_acle.h>
#include <sys/auxv.h>
#define CRC_TARGET __attribute__((target("+crc")))
#define HAS_CRC_INSTRUCTION() (getauxval(AT_HWCAP) & HWCAP_CRC32)
#define CRC_OF_WORD(crc, word) __crc32cd(crc, word)
#define CRC_OF_BYTE(crc, byte) __crc32cb(crc, byte)
#else
#error "the C modules need x86-64 or arm64"
#endif

/* The CRC instruction has a latency of three cycles, but three can be in flight. Long input is therefore split into
 * three lanes. */
enum { LANE_BYTES = 224 };
static u32 lane_shift[4][256]; /* for each byte of a CRC: its value after LANE_BYTES zero bytes */

static inline u32 after_lane(u32 crc) {
    return lane_shift[0][crc & 255] ^ lane_shift[1][crc >> 8 & 255] ^ lane_shift[2][crc >> 16 & 255] ^
           lane_shift[3][crc >> 24];
}

CRC_TARGET static void fill_lane_shift(void) {
    for (u32 i = 0; i < 4 * 256; i++) {
        u32 crc = i % 256 << i / 256 * 8;
        for (int at = 0; at < LANE_BYTES; at += 8) crc = CRC_OF_WORD(crc, 0);
        lane_shift[i / 256][i % 256] = crc;
    }
}

CRC_TARGET static u32 extend_checksum(u32 before, const u8 *data, size_t size) {
    u32 crc = ~before;
    for (; size >= 3 * LANE_BYTES; size -= 3 * LANE_BYTES, data += 3 * LANE_BYTES) {
        u32 second = 0, third = 0;
        for (int at = 0; at < LANE_BYTES; at += 8) {
            crc = CRC_OF_WORD(crc, get64(data + at));
            second = CRC_OF_WORD(second, get64(data + LANE_BYTES + at));
            third = CRC_OF_WORD(third, get64(data + 2 * LANE_BYTES + at));
        }
        crc = after_lane(after_lane(crc) ^ second) ^ third;
    }
    for (; size >= 8; size -= 8, data += 8) crc = CRC_OF_WORD(crc, get64(data));
    for (; size; size--) crc = CRC_OF_BYTE(crc, *data++);
    return ~crc;
}

static inline PyObject *create_module(PyModuleDef *definition) {
    if (!HAS_CRC_INSTRUCTION()) return PyErr_Format(PyExc_ImportError, "this processor has no CRC-32C instruction");
    fill_lane_shift();
    return PyModule_Create(definition);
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

static inline bool open_input(PyObject *bytes, Input *input) {
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(bytes, &data, &size) < 0) return false;
    *input = (Input){(const u8 *)data, (size_t)size};
    return true;
}

static inline u8 *put_varint(u8 *to, u64 value) {
    for (; value > 0x7F; value >>= 7) *to++ = (u8)(value | 0x80);
    *to = (u8)value;
    return to + 1;
}
