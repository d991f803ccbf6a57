#include "format/zstd_frames.h"
#include "libraries.h"

#include <pthread.h>

enum { LEVEL = 1 }; /* level 3 takes half as long again, and its result is no smaller for a few pages */

/* Each thread keeps its contexts until it exits, because a new one costs more than a small frame. */
static pthread_key_t compressor_key, decompressor_key;
static bool has_keys;

static void free_compressor(void *context) { zstd.free_compressor(context); }

static void free_decompressor(void *context) { zstd.free_decompressor(context); }

static void create_keys(void) {
    has_keys = !pthread_key_create(&compressor_key, free_compressor) &&
               !pthread_key_create(&decompressor_key, free_decompressor);
}

/* Returns NULL if zstd is not bound, or memory is exhausted. */
static void *context_of(const pthread_key_t *key, void *(*create)(void), void (*destroy)(void *)) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (!create || pthread_once(&once, create_keys) || !has_keys) return NULL;
    void *context = pthread_getspecific(*key);
    if (!context && (context = create()) && pthread_setspecific(*key, context)) return destroy(context), NULL;
    return context;
}

size_t zstd_compress(Input content, u8 *to, size_t capacity) {
    void *context = context_of(&compressor_key, zstd.create_compressor, free_compressor);
    size_t size = context ? zstd.compress(context, to, capacity, content.at, content.left, LEVEL) : 0;
    return size <= capacity ? size : 0; /* zstd's errors are the highest values */
}

bool zstd_decompress(Input frame, u8 *to, size_t size) {
    void *context = context_of(&decompressor_key, zstd.create_decompressor, free_decompressor);
    return context && zstd.decompress(context, to, size, frame.at, frame.left) == size;
}
