#include "instance/page_file.h"
#include "python/fields.h"
#include "io.h"

#include <unistd.h>

enum { SYS_CACHESTAT = 451 }; /* on x86-64 and arm64 */

bool parse_page_file(PyObject *tuple, PageFile *file) {
    if (!(GET_FIELD(tuple, file, fd) && GET_FIELD(tuple, file, slot_bytes) && GET_FIELD(tuple, file, decrypt)))
        return false;
    bool fits = file->decrypt == Py_None ? file->slot_bytes == PAGE_BYTES : file->slot_bytes <= SLOT_BYTES_MAX;
    return fits || PyErr_Format(PyExc_ValueError, "a slot of %llu bytes holds no page", file->slot_bytes);
}

/* Returns true if these slots are not all in the kernel's page cache. Always false before Linux 6.5. */
static bool lacks_cached_slots(PageFile file, u64 slot, int count) {
    u64 at = slot * file.slot_bytes, size = (u64)count * file.slot_bytes, page = (u64)getpagesize(), counts[5];
    return io == &linux_io && syscall(SYS_CACHESTAT, file.fd, (u64[]){at, size}, counts, 0) == 0 &&
           counts[0] <= (at + size - 1) / page - at / page;
}

bool read_slots(PageFile file, u64 slot, int count, u8 *to, int flags) {
    /* Despite RWF_NOWAIT, recent kernels start to read missing pages, and wait while the disk's queue is full. */
    if (flags && lacks_cached_slots(file, slot, count)) return false;
    struct iovec part = {to, (size_t)count * file.slot_bytes};
    return io->preadv2(file.fd, &part, 1, (off_t)(slot * file.slot_bytes), flags) == (ssize_t)part.iov_len;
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
