#include "libraries.h"

#include <dlfcn.h>

Libssl libssl;
_Thread_local NewSessions new_sessions;
Lz4 lz4;
Zstd zstd;
Aes aes;
u64 (*xxh3)(const void *data, size_t size);

static const char HIDDEN[] = "this build of it does not export its C functions";
static const char WRONG[] = "its C functions fail a known-answer test";

static bool is_lz4_correct(const Lz4 *it) {
    /* Eight bytes of the dictionary, and twelve literals */
    static const u8 known[] = "\x04\x08\x00\xC0ijklmnopqrst", text[] = "abcdefghijklmnopqrst";
    enum { SIZE = sizeof text - 1 };
    u8 packed[64], first[SIZE], second[SIZE];
    int size = it->compress(it->stream, text, packed, SIZE, sizeof packed, 1);
    return it->decompress(known, first, sizeof known - 1, SIZE, text, 8) == SIZE && !memcmp(first, text, SIZE) &&
           it->decompress(packed, second, size, SIZE, NULL, 0) == SIZE && !memcmp(second, text, SIZE);
}

static const char *bind_lz4(void *library) {
    Lz4 it = {
        .create = dlsym(library, "LZ4_createStream"),
        .destroy = dlsym(library, "LZ4_freeStream"),
        .reset = dlsym(library, "LZ4_resetStream"),
        .load_dictionary = dlsym(library, "LZ4_loadDict"),
        .compress = dlsym(library, "LZ4_compress_fast_continue"),
        .decompress = dlsym(library, "LZ4_decompress_safe_usingDict"),
    };
    if (!it.create || !it.destroy || !it.reset || !it.load_dictionary || !it.compress || !it.decompress) return HIDDEN;
    if (!(it.stream = it.create()) || !is_lz4_correct(&it)) return WRONG;
    lz4 = it;
    return NULL;
}

static bool is_zstd_correct(const Zstd *it) {
    /* A frame with one block, which repeats a byte 20 times */
    static const u8 known[] = "\x28\xB5\x2F\xFD\x20\x14\xA3\x00\x00z", text[] = "zzzzzzzzzzzzzzzzzzzz";
    enum { SIZE = sizeof text - 1 };
    u8 frame[128], first[SIZE], second[SIZE];
    void *compressor = it->create_compressor(), *decompressor = it->create_decompressor();
    size_t size = compressor && decompressor ? it->compress(compressor, frame, sizeof frame, text, SIZE, 1) : SIZE_MAX;
    bool is_done = size <= sizeof frame && it->decompress(decompressor, first, SIZE, known, sizeof known - 1) == SIZE &&
                   it->decompress(decompressor, second, SIZE, frame, size) == SIZE;
    it->free_compressor(compressor);
    it->free_decompressor(decompressor);
    return is_done && !memcmp(first, text, SIZE) && !memcmp(second, text, SIZE);
}

static const char *bind_zstd(void *library) {
    Zstd it = {
        .create_compressor = dlsym(library, "ZSTD_createCCtx"),
        .create_decompressor = dlsym(library, "ZSTD_createDCtx"),
        .free_compressor = dlsym(library, "ZSTD_freeCCtx"),
        .free_decompressor = dlsym(library, "ZSTD_freeDCtx"),
        .compress = dlsym(library, "ZSTD_compressCCtx"),
        .decompress = dlsym(library, "ZSTD_decompressDCtx"),
    };
    if (!it.create_compressor || !it.create_decompressor || !it.free_compressor || !it.free_decompressor ||
        !it.compress || !it.decompress)
        return HIDDEN;
    if (!is_zstd_correct(&it)) return WRONG;
    zstd = it;
    return NULL;
}

/* The first function exists only on x86-64, where it selects the widest SIMD instructions of the CPU. */
static const char *bind_xxhash(void *library) {
    static const u8 zeros[4096];
    u64 (*hash)(const void *, size_t) = dlsym(library, "XXH3_64bits_dispatch") ?: dlsym(library, "XXH3_64bits");
    if (!hash) return HIDDEN;
    if (hash(zeros, sizeof zeros) != 0x93D76FE148C689BAULL) return WRONG;
    xxh3 = hash;
    return NULL;
}

static bool is_aes_correct(const Aes *it) {
    static const u8 zeros[AES_KEY_BYTES], known[] = {0xDC, 0x95, 0xC0, 0x78, 0xA2, 0x40, 0x89, 0x89};
    u8 found[AES_BLOCK_BYTES];
    int size;
    void *context = it->create();
    bool is_done = context && it->begin(context, it->cipher(), NULL, zeros, zeros) &&
                   it->update(context, found, &size, zeros, sizeof found);
    it->destroy(context);
    return is_done && !memcmp(found, known, sizeof known);
}

static const char *bind_libcrypto(void *library) {
    Aes it = {
        .cipher = dlsym(library, "EVP_aes_256_ctr"),
        .create = dlsym(library, "EVP_CIPHER_CTX_new"),
        .destroy = dlsym(library, "EVP_CIPHER_CTX_free"),
        .begin = dlsym(library, "EVP_EncryptInit_ex"),
        .update = dlsym(library, "EVP_EncryptUpdate"),
    };
    if (!it.cipher || !it.create || !it.destroy || !it.begin || !it.update) return HIDDEN;
    if (!is_aes_correct(&it)) return WRONG;
    aes = it;
    return NULL;
}

/* OpenSSL's CRYPTO_EX_new */
static void on_new_session(void *ssl, void *item, void *items, int index, long number, void *pointer) {
    (void)item, (void)items, (void)index, (void)number, (void)pointer;
    new_sessions = (NewSessions){new_sessions.count + 1, ssl};
}

static const char *bind_libssl(void *library) {
    enum { CRYPTO_EX_INDEX_SSL = 0 };
    int (*add_callback)(int, long, void *, typeof(on_new_session) *, void *, void *) =
        dlsym(library, "CRYPTO_get_ex_new_index");
    Libssl it = {
        .read = dlsym(library, "SSL_read"),
        .write = dlsym(library, "SSL_write"),
        .error = dlsym(library, "SSL_get_error"),
        .clear_errors = dlsym(library, "ERR_clear_error"),
        .incoming = dlsym(library, "SSL_get_rbio"),
        .outgoing = dlsym(library, "SSL_get_wbio"),
        .bio_read = dlsym(library, "BIO_read"),
        .bio_write = dlsym(library, "BIO_write"),
        .bio_control = dlsym(library, "BIO_ctrl"),
    };
    if (!add_callback || !it.read || !it.write || !it.error || !it.clear_errors || !it.incoming || !it.outgoing ||
        !it.bio_read || !it.bio_write || !it.bio_control)
        return HIDDEN;
    if (libssl.read) return NULL; /* a second callback would count each session twice */
    if (add_callback(CRYPTO_EX_INDEX_SSL, 0, NULL, on_new_session, NULL, NULL) < 0) return "it refuses a callback";
    libssl = it;
    return NULL;
}

const char *bind_functions(const char *name, const char *path) {
    void *library = dlopen(path, RTLD_NOW | RTLD_NOLOAD);
    if (!library) return "it is not a loaded shared library";
    if (!strcmp(name, "lz4")) return bind_lz4(library);
    if (!strcmp(name, "zstd")) return bind_zstd(library);
    if (!strcmp(name, "xxhash")) return bind_xxhash(library);
    if (!strcmp(name, "libssl")) return bind_libssl(library);
    return strcmp(name, "libcrypto") ? "it is unknown" : bind_libcrypto(library);
}
