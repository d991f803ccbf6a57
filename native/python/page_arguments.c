#include "python/page_arguments.h"
#include "format/records.h"

bool parse_pages(PyObject *list, Pages *pages) {
    Py_ssize_t count = PyList_Size(list);
    if (count < 1 || count > READ_PAGES_MAX) return false;
    for (pages->count = 0; pages->count < count; pages->count++) {
        u64 number = PyLong_AsUnsignedLongLong(PyList_GetItem(list, pages->count));
        if (number > UINT32_MAX || number <= (pages->count ? pages->numbers[pages->count - 1] : 0))
            return PyErr_Clear(), false;
        pages->numbers[pages->count] = (u32)number;
    }
    return true;
}

bool parse_version(PyObject *version, u64 *lsn, PyObject **data) {
    if (!PyTuple_Check(version) || PyTuple_Size(version) != 2)
        return PyErr_Format(PyExc_TypeError, "a version is a pair of an LSN and a page");
    *data = PyTuple_GetItem(version, 1);
    *lsn = PyLong_AsUnsignedLongLong(PyTuple_GetItem(version, 0));
    return !PyErr_Occurred();
}

u8 *memory_of(PyObject *view, Py_ssize_t count) {
    Py_buffer buffer;
    if (!PyMemoryView_Check(view)) return (u8 *)PyErr_Format(PyExc_TypeError, "the pages need a memoryview");
    if (PyObject_GetBuffer(view, &buffer, PyBUF_WRITABLE) < 0) return NULL;
    u8 *data = buffer.len == count * PAGE_BYTES ? buffer.buf : NULL;
    PyBuffer_Release(&buffer);
    return data ?: (u8 *)PyErr_Format(PyExc_ValueError, "the memory does not have the size of the pages");
}
