#include "storage/shared_file.h"
#include "python/fields.h"
#include "libraries.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <unistd.h>

bool open_shared_file(SharedFile *file, PyObject *content, PyObject *chunks) {
    static u64 last_id;
    struct {
        int fd;
        PyObject *key;
    } given;
    file->id = ++last_id;
    if (!GET_FIELD(content, &given, fd) || !GET_FIELD(content, file, offset) || !GET_FIELD(content, &given, key))
        return false;
    if (given.key != Py_None) {
        if (!GET_FIELD(given.key, file, secret)) return false;
        if (file->secret.left != AES_KEY_BYTES || !aes.cipher)
            return PyErr_Format(PyExc_OSError, "C cannot decrypt this file");
    }
    if (chunks != Py_None) {
        if (!GET_FIELD(chunks, file, size) || !GET_FIELD(chunks, file, chunk_bytes) ||
            !GET_FIELD(chunks, file, starts) || !GET_FIELD(chunks, file, expand))
            return false;
        if (!file->chunk_bytes || file->chunk_bytes > CHUNK_BYTES_MAX ||
            file->starts.left / 8 != (file->size - 1) / file->chunk_bytes + 2)
            return PyErr_Format(PyExc_OSError, "C cannot read the chunks of this file");
    }
    return (file->fd = fcntl(given.fd, F_DUPFD_CLOEXEC, 0)) >= 0 || PyErr_SetFromErrno(PyExc_OSError);
}

void reset_file_reader(FileReader *reader) {
    if (reader->cipher) aes.destroy(reader->cipher);
    reader->cipher = NULL;
    reader->keyed_file = 0;
}

/* KeyStream.apply */
static bool decrypt_at(FileReader *reader, const SharedFile *file, u64 offset, u8 *data, size_t size) {
    u8 nonce[AES_BLOCK_BYTES] = {0}, skipped[AES_BLOCK_BYTES] = {0};
    int done;
    put64(nonce + 8, __builtin_bswap64(offset / AES_BLOCK_BYTES));
    const void *kind = reader->cipher ? NULL : aes.cipher();
    const u8 *key = reader->keyed_file == file->id ? NULL : file->secret.at;
    reader->keyed_file = file->id;
    bool is_ok = (reader->cipher || (reader->cipher = aes.create())) &&
                 aes.begin(reader->cipher, kind, NULL, key, nonce) &&
                 aes.update(reader->cipher, skipped, &done, skipped, (int)(offset % AES_BLOCK_BYTES)) &&
                 aes.update(reader->cipher, data, &done, data, (int)size);
    if (!is_ok) reset_file_reader(reader);
    return is_ok;
}

/* Returns whether the page cache lacks part of the range, and then starts to load it. The load extends only over
 * adjacent missing pages, so it is one request. The kernel's read-ahead would make one for each gap in the cache. */
static bool load_if_missing(const FileReader *reader, int fd, u64 at, size_t size) {
    u8 cached[3 * QUICK_READ_BYTES / 4096];
    u64 page = (u64)getpagesize(), start = at > reader->bytes_before ? (at - reader->bytes_before) / page * page : 0;
    u64 count = (at + size + reader->bytes_after - start + page - 1) / page;
    void *map = count <= sizeof cached ? mmap(NULL, count * page, PROT_READ, MAP_SHARED, fd, (off_t)start) : MAP_FAILED;
    if (map == MAP_FAILED) return false;
    bool is_known = !mincore(map, count * page, cached);
    munmap(map, count * page);
    if (!is_known) return false;
    u64 first = (at - start) / page, end = (at + size - start + page - 1) / page;
    while (first < end && cached[first] & 1) first++;
    if (first == end) return false;
    while (cached[end - 1] & 1) end--;
    while (first && !(cached[first - 1] & 1)) first--;
    while (end < count && !(cached[end] & 1)) end++;
    return !posix_fadvise(fd, (off_t)(start + first * page), (off_t)((end - first) * page), POSIX_FADV_WILLNEED);
}

/* A read that must not wait still starts the disk, so the reads of all layers and of a whole batch overlap. */
static bool read_stored(FileReader *reader, SharedFile *file, u64 offset, size_t size, u8 *to) {
    off_t at = (off_t)(file->offset + offset);
    if (reader->saves_requests && load_if_missing(reader, file->fd, (u64)at, size) && !reader->may_wait)
        return reader->would_wait = true, false;
    if (reader->may_wait || size > QUICK_READ_BYTES || file->lacks_nowait) {
        if (reader->would_wait) return posix_fadvise(file->fd, at, (off_t)size, POSIX_FADV_WILLNEED), false;
        if (pread(file->fd, to, size, at) != (ssize_t)size) return false;
    } else {
        ssize_t done = preadv2(file->fd, &(struct iovec){to, size}, 1, at, RWF_NOWAIT);
        if (done < 0 && errno == EOPNOTSUPP) file->lacks_nowait = true;
        if (done != (ssize_t)size) return reader->would_wait = true, false;
    }
    return !file->secret.left || decrypt_at(reader, file, offset, to, size);
}

/* Compressed files */

static u64 chunk_start(const SharedFile *file, u64 number) { return get64(file->starts.at + 8 * number); }

/* Returns the original size of the chunks from `first` to before `after`. */
static u64 original_bytes(const SharedFile *file, u64 first, u64 after) {
    u64 end = after * file->chunk_bytes;
    return (end < file->size ? end : file->size) - first * file->chunk_bytes;
}

/* zstd's C functions may be missing, so this calls Python, which releases the GIL again while it
 * decompresses. */
static bool expand_chunk(const SharedFile *file, u64 number, u8 *chunk, size_t stored_size) {
    Input original;
    PyGILState_STATE gil = PyGILState_Ensure();
    PyObject *bytes = PyObject_CallFunction(file->expand, "Ky#", number, chunk, (Py_ssize_t)stored_size);
    bool is_ok = bytes && open_input(bytes, &original) && original.left == original_bytes(file, number, number + 1);
    if (is_ok) memcpy(chunk, original.at, original.left);
    PyErr_Clear(); /* the event loop repeats the read, and reports the error */
    Py_XDECREF(bytes);
    PyGILState_Release(gil);
    return is_ok;
}

static bool load_chunk(FileReader *reader, SharedFile *file, u64 number) {
    if (reader->chunk_file == file->id && reader->chunk_number == number) return true;
    u64 start = chunk_start(file, number), stored = chunk_start(file, number + 1) - start,
        size = original_bytes(file, number, number + 1);
    reader->chunk_file = 0;
    if (stored > size || !read_stored(reader, file, start, stored, reader->chunk)) return false;
    if (stored < size && !expand_chunk(file, number, reader->chunk, stored)) return false;
    reader->chunk_file = file->id;
    reader->chunk_number = number;
    return true;
}

bool read_content(FileReader *reader, SharedFile *file, u64 offset, size_t size, u8 *to) {
    if (!size || offset > INT64_MAX / 2) return false;
    if (!file->expand) return read_stored(reader, file, offset, size, to);
    if (offset + size > file->size) return false;
    u64 number = offset / file->chunk_bytes, skip = offset % file->chunk_bytes,
        after = (offset + size - 1) / file->chunk_bytes + 1;
    if (chunk_start(file, after) - chunk_start(file, number) == original_bytes(file, number, after))
        return read_stored(reader, file, chunk_start(file, number) + skip, size,
                           to); /* none of these chunks is compressed */
    for (size_t piece; size; number++, skip = 0, to += piece, size -= piece) {
        if (!load_chunk(reader, file, number)) return false;
        piece = file->chunk_bytes - skip < size ? file->chunk_bytes - skip : size;
        memcpy(to, reader->chunk + skip, piece);
    }
    return true;
}
