#include "instance/page_file.h"
#include "python/fields.h"
#include "io.h"

#include <errno.h>
#include <sys/mman.h>
#include <unistd.h>

enum { SYS_CACHESTAT = 451 }; /* on x86-64 and arm64 */

bool parse_page_file(PyObject *tuple, PageFile *file) {
    if (!(GET_FIELD(tuple, file, fd) && GET_FIELD(tuple, file, slot_bytes) && GET_FIELD(tuple, file, decrypt)))
        return false;
    bool fits = file->decrypt == Py_None ? file->slot_bytes == PAGE_BYTES : file->slot_bytes <= SLOT_BYTES_MAX;
    return fits || PyErr_Format(PyExc_ValueError, "a slot of %llu bytes holds no page", file->slot_bytes);
}

/* Returns how many of these pages of the file are in the kernel's page cache. Before Linux 6.5, all count as cached. */
static u64 cached_pages(int fd, u64 first, u64 count) {
    u64 page = (u64)getpagesize(), counts[5];
    return syscall(SYS_CACHESTAT, fd, (u64[]){first * page, count * page}, counts, 0) == 0 ? counts[0] : count;
}

static bool lacks_cached_slots(PageFile file, u64 slot, int count) {
    if (io != &linux_io) return false;
    u64 page = (u64)getpagesize(), first = slot * file.slot_bytes / page;
    u64 end = ((slot + (u64)count) * file.slot_bytes + page - 1) / page;
    u64 cached = cached_pages(file.fd, first, end - first);
    if (!cached || cached >= end - first) return !cached;
    /* On a busy machine, some kernels count too few pages of a range. The answer for one page is exact. */
    while (first < end && cached_pages(file.fd, first, 1)) first++;
    return first < end;
}

/* overlayfs and tmpfs refuse RWF_NOWAIT, and `cachestat` finds no page on overlayfs. A read beyond the end asks no
 * disk. */
static bool refuses_nowait(int fd) {
    struct iovec part = {&(u8){0}, 1};
    return io == &linux_io && preadv2(fd, &part, 1, INT64_MAX / 2, RWF_NOWAIT) < 0 && errno == EOPNOTSUPP;
}

/* This works on every file system, but needs a mapping. */
static bool is_in_memory(int fd, u64 at, size_t size) {
    u8 cached[256];
    u64 page = (u64)getpagesize(), skip = at % page, count = (skip + size + page - 1) / page;
    ASSERT(count <= sizeof cached);
    void *map = mmap(NULL, count * page, PROT_READ, MAP_SHARED, fd, (off_t)(at - skip));
    if (map == MAP_FAILED) return false;
    bool has_all = !mincore(map, count * page, cached);
    munmap(map, count * page);
    while (has_all && count) has_all = cached[--count] & 1;
    return has_all;
}

bool read_slots(PageFile file, u64 slot, int count, u8 *to, int flags) {
    struct iovec part = {to, (size_t)count * file.slot_bytes};
    u64 at = slot * file.slot_bytes;
    /* Despite RWF_NOWAIT, recent kernels start to read missing pages, and wait while the disk's queue is full. */
    bool may_read = !flags || !lacks_cached_slots(file, slot, count);
    if (may_read && io->preadv2(file.fd, &part, 1, (off_t)at, flags) == (ssize_t)part.iov_len) return true;
    return flags && refuses_nowait(file.fd) && is_in_memory(file.fd, at, part.iov_len) &&
           read_slots(file, slot, count, to, 0);
}

bool decrypt_page(PageFile file, u64 slot, const u8 *stored, u8 *to) {
    PyGILState_STATE gil = PyGILState_Ensure();
    PyObject *page = PyObject_CallFunction(file.decrypt, "y#K", stored, (Py_ssize_t)file.slot_bytes, slot);
    bool is_page = page && PyBytes_Check(page) && PyBytes_Size(page) == PAGE_BYTES;
    if (is_page) memcpy(to, PyBytes_AsString(page), PAGE_BYTES);
    Py_XDECREF(page);
    PyErr_Clear();
    PyGILState_Release(gil);
    return is_page;
}
