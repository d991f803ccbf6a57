/* Reads the content of an immutable file in any thread, as EncryptedFile and CompressedFile do. The caller verifies the
 * bytes. */
#pragma once
#include "python/api.h"

#include <stdatomic.h>

enum { CHUNK_BYTES_MAX = 32 * 1024 }; /* layers/compressed_file.py */
enum {
    QUICK_READ_BYTES = 128 * 1024
}; /* a larger read waits for the disk, because trying it twice would cost too much */

typedef struct {
    u64 id; /* never used again, unlike an address or a descriptor */
    atomic_bool lacks_nowait;
    /* fast_path.FileContent */
    int fd;
    u64 offset;
    Input secret;
    /* compressed_file.ChunkTable; `expand` is NULL if the file is not compressed */
    u64 size, chunk_bytes;
    Input starts;
    PyObject *expand;
} SharedFile;

/* Opens a descriptor of its own, and borrows everything else. `chunks` may be None. */
bool open_shared_file(SharedFile *file, PyObject *content, PyObject *chunks);

/* What one thread needs to read files. A function that returns false has either failed, or has set `would_wait`. */
typedef struct {
    bool may_wait, would_wait;
    bool saves_requests; /* the disk is saturated, and the read is small */
    u64 bytes_before, bytes_after; /* with `saves_requests`, a miss also loads this much around the read */
    void *cipher;
    u64 keyed_file;
    u64 chunk_file, chunk_number; /* of `chunk` */
    u8 chunk[CHUNK_BYTES_MAX];
} FileReader;

/* Also erases the last key. */
void reset_file_reader(FileReader *reader);

bool read_content(FileReader *reader, SharedFile *file, u64 offset, size_t size, u8 *to);
