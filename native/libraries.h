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

typedef struct {
    void *(*create_compressor)(void); /* NULL unless zstd is bound */
    void *(*create_decompressor)(void);
    size_t (*free_compressor)(void *context);
    size_t (*free_decompressor)(void *context);
    size_t (*compress)(void *context, u8 *to, size_t capacity, const u8 *from, size_t size, int level);
    size_t (*decompress)(void *context, u8 *to, size_t capacity, const u8 *from, size_t size);
} Zstd;

enum { AES_KEY_BYTES = 32, AES_BLOCK_BYTES = 16 };

/* AES-CTR, from libcrypto */
typedef struct {
    void *(*cipher)(void); /* NULL unless libcrypto is bound */
    void *(*create)(void);
    void (*destroy)(void *context);
    int (*begin)(void *context, const void *cipher, void *engine, const u8 *key, const u8 *nonce);
    int (*update)(void *context, u8 *to, int *size, const u8 *from, int from_size);
} Aes;

/* TLS, from libssl. sockets/tls.c uses it. */
typedef struct {
    int (*read)(void *ssl, void *to, int size);
    int (*write)(void *ssl, const void *data, int size);
    int (*error)(const void *ssl, int result);
    void (*clear_errors)(void);
    void *(*incoming)(const void *ssl);
    void *(*outgoing)(const void *ssl);
    int (*bio_read)(void *bio, void *to, int size);
    int (*bio_write)(void *bio, const void *data, int size);
    long (*bio_control)(void *bio, int command, long number, void *pointer);
} Libssl;

/* The sessions that libssl has created in this thread since it was bound. Python does not tell their addresses. */
typedef struct {
    u64 count;
    void *last;
} NewSessions;

extern Libssl libssl;
extern _Thread_local NewSessions new_sessions;
extern Lz4 lz4;
extern Zstd zstd;
extern Aes aes;
extern u64 (*xxh3)(const void *data, size_t size); /* NULL unless xxhash is bound */

/* Binds "libssl", or after a known-answer test "lz4", "zstd", "xxhash" or "libcrypto". `path` is a loaded extension
 * module that has the library or links to it, or NULL for the interpreter. Returns NULL, or why it has bound nothing.
 */
const char *bind_functions(const char *name, const char *path);
