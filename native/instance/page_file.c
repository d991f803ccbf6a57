#include "instance/page_file.h"
#include "python/fields.h"
#include "io.h"

bool parse_page_file(PyObject *tuple, PageFile *file) {
    if (!(GET_FIELD(tuple, file, fd) && GET_FIELD(tuple, file, slot_bytes) && GET_FIELD(tuple, file, decrypt)))
        return false;
    bool fits = file->decrypt == Py_None ? file->slot_bytes == PAGE_BYTES : file->slot_bytes <= SLOT_BYTES_MAX;
    return fits || PyErr_Format(PyExc_ValueError, "a slot of %llu bytes holds no page", file->slot_bytes);
}

bool read_slots(PageFile file, u64 slot, int count, u8 *to, int flags) {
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
