/* Searches layers for the pages of a read in the event loop, and encodes the reply.
 *
 * layers/native_search.py describes the arguments. The Python fallbacks are PageSearch.packed and pages_message.
 */
#include "python/module.h"
#include "python/page_arguments.h"
#include "format/dense_reply.h"
#include "storage/reply_encoding.h"

static PyObject *encode_reply(const Search *search, PyObject *id_number) {
    u64 id = PyLong_AsUnsignedLongLong(id_number);
    if (PyErr_Occurred()) return NULL;
    Output output = {0};
    emit_reply(&output, search, id);
    PyObject *reply = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)output.size);
    if (reply) emit_reply(&(Output){.data = (u8 *)PyBytes_AsString(reply)}, search, id);
    return reply;
}

/* dense_reply(reply, pages) does the work of `make_dense` for the event loop. */
PyObject *dense_reply(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *message, *list;
    Input input;
    Pages pages;
    if (!PyArg_ParseTuple(args, "SO!", &message, &PyList_Type, &list) || !open_input(message, &input)) return NULL;
    if (!parse_pages(list, &pages)) return Py_NewRef(message);
    u8 *reply = PyMem_Malloc(input.left);
    if (!reply) return PyErr_NoMemory();
    size_t size = make_dense(memcpy(reply, input.at, input.left), input.left, &pages);
    PyObject *found = PyBytes_FromStringAndSize((const char *)reply, (Py_ssize_t)size);
    PyMem_Free(reply);
    return found;
}

PyObject *find_pages(PyObject *Py_UNUSED(module), PyObject *grant) { return with_pages_found(grant, encode_reply); }
