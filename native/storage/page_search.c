/* Searches layers for the pages of a read in the event loop, and encodes the reply.
 *
 * layers/native_search.py describes the arguments. The Python fallbacks are PageSearch.packed and pages_message.
 */
#include "python/module.h"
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

PyObject *find_pages(PyObject *Py_UNUSED(module), PyObject *grant) { return with_pages_found(grant, encode_reply); }
