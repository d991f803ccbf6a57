/* Functions of the libraries inside Python's packages. So building needs no system package, and C produces the same
 * bytes as the Python fallbacks. */
#pragma once
#include "base.h"

typedef struct {
    void *stream; /* NULL unless lz4 is bound. Only a thread with the GIL may compress with it. */
    void *(*create)(void); /* a stream for a thread without the GIL */
    int (*destroy)(void *stream);
    void (*reset)(void *stream);
    int (*load_dictionary)(void *stream, const u8 *dictionary, int size);
    int (*compress)(void *stream, const u8 *from, u8 *to, int size, int capacity, int acceleration);
    int (*decompress)(const u8 *from, u8 *to, int size, int capacity, const u8 *dictionary, int dictionary_size);
} Lz4;

enum { AES_KEY_BYTES = 32, AES_BLOCK_BYTES = 16 };

/* AES-CTR, from libcrypto */
typedef struct {
    void *(*cipher)(void); /* NULL unless libcrypto is bound */
    void *(*create)(void);
    void (*destroy)(void *context);
    int (*begin)(void *context, const void *cipher, void *engine, const u8 *key, const u8 *nonce);
    int (*update)(void *context, u8 *to, int *size, const u8 *from, int from_size);
} Aes;

extern Lz4 lz4;
extern Aes aes;
extern u64 (*xxh3)(const void *data, size_t size); /* NULL unless xxhash is bound */

/* Binds "lz4", "xxhash" or "libcrypto", if it passes a known-answer test. `path` is a loaded extension module that has
 * the library or links to it, or NULL for the interpreter. Returns NULL, or why it has bound nothing. */
const char *bind_functions(const char *name, const char *path);
