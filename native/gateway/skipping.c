/* `plain_skip` of gateway/postgres/messages.py, in C. In Python, a long result costs more than the socket does. */
#include "python/module.h"

PyObject *skip(PyObject *module, PyObject *const *arguments, Py_ssize_t count) {
    (void)module;
    char *data, *stops;
    Py_ssize_t size, kinds;
    if (count != 3) return PyErr_Format(PyExc_TypeError, "skip takes data, a position and a table");
    if (PyBytes_AsStringAndSize(arguments[0], &data, &size) < 0) return NULL;
    if (PyBytes_AsStringAndSize(arguments[2], &stops, &kinds) < 0) return NULL;
    Py_ssize_t at = PyLong_AsSsize_t(arguments[1]);
    if (at < 0 || kinds != 256) return PyErr_Format(PyExc_ValueError, "skip needs a position and a table of 256 bytes");
    while (size - at >= 5) {
        const uint8_t *head = (const uint8_t *)data + at;
        uint32_t length = (uint32_t)head[1] << 24 | (uint32_t)head[2] << 16 | (uint32_t)head[3] << 8 | head[4];
        if (stops[head[0]] || length < 4 || length >= (size_t)(size - at)) break;
        at += 1 + (Py_ssize_t)length;
    }
    return PyLong_FromSsize_t(at);
}
