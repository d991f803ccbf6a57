/* Decompresses and verifies the pages in a storage node's reply, and hashes and writes pages for the local cache.
 * native_pages.py names the Python fallbacks.
 *
 * A corrupt or unusual reply yields None. The fallback then decodes it, and reports any error.
 */
#include "python/module.h"
#include "python/page_arguments.h"
#include "format/records.h"
#include "format/unpack_reply.h"
#include "libraries.h"

#include <errno.h>
#include <sys/uio.h>

enum { ALIGNED_PAGES_MIN = 32 };

PyObject *reply_id(PyObject *Py_UNUSED(module), PyObject *message) {
    Input input;
    u64 id;
    if (!open_input(message, &input)) return NULL;
    return PyLong_FromUnsignedLongLong(take_id(&input, &id) ? id : 0);
}

/* Memory for pages. That of a scan is aligned, so that the local cache can write it with O_DIRECT without a copy. */
static PyObject *new_content(Py_ssize_t count, u8 **data) {
    bool aligns = count >= ALIGNED_PAGES_MIN;
    PyObject *bytes = PyBytes_FromStringAndSize(NULL, (count + aligns) * PAGE_BYTES);
    if (!bytes) return NULL;
    *data = (u8 *)PyBytes_AsString(bytes);
    if (!aligns) return bytes;
    Py_ssize_t skipped = (Py_ssize_t)(-(uintptr_t)*data % PAGE_BYTES);
    *data += skipped;
    PyObject *view = PyMemoryView_FromObject(bytes);
    PyObject *aligned = view ? PySequence_GetSlice(view, skipped, skipped + count * PAGE_BYTES) : NULL;
    Py_XDECREF(view);
    Py_DECREF(bytes);
    return aligned;
}

/* The caller's memory for pages. */
static PyObject *given_content(PyObject *view, Py_ssize_t count, u8 **data) {
    return (*data = memory_of(view, count)) ? Py_NewRef(view) : NULL;
}

PyObject *unpack_reply(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *message, *pages, *into = Py_None;
    Input input;
    if (!PyArg_ParseTuple(args, "SO!|O", &message, &PyList_Type, &pages, &into) || !open_input(message, &input))
        return NULL;
    Result result = {.content = NULL};
    if (!lz4.stream || !parse_pages(pages, &result.pages)) return Py_NewRef(Py_None);
    Py_ssize_t count = result.pages.count;
    PyObject *content =
        into == Py_None ? new_content(count, &result.content) : given_content(into, count, &result.content);
    if (!content) return NULL;
    if (unpack_pages(input, &result)) return Py_BuildValue("(y#N)", result.lsns, 8 * count, content);
    Py_DECREF(content);
    return Py_NewRef(Py_None);
}

PyObject *hash_pages(PyObject *Py_UNUSED(module), PyObject *data) {
    Py_buffer buffer;
    if (!xxh3) return PyErr_Format(PyExc_RuntimeError, "xxhash is not bound");
    if (PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE) < 0) return NULL;
    PyObject *hashes = PyBytes_FromStringAndSize(NULL, (buffer.len + PAGE_BYTES - 1) / PAGE_BYTES * 8);
    u8 *to = hashes ? (u8 *)PyBytes_AsString(hashes) : NULL;
    for (Input input = {buffer.buf, (size_t)buffer.len}; to && input.left;) {
        size_t size = input.left < PAGE_BYTES ? input.left : PAGE_BYTES;
        to = put64(to, xxh3(take(&input, size), size));
    }
    PyBuffer_Release(&buffer);
    return hashes;
}

typedef struct {
    long long offset;
    Py_buffer pages;
} Piece;

/* Returns 0 or an errno. A short write is not an error, because the local cache's hashes detect it. */
static int write_all(int fd, const Piece *pieces, Py_ssize_t count) {
    enum { PARTS_MAX = 64 };
    struct iovec parts[PARTS_MAX]; /* adjacent pieces share a call */
    for (const Piece *piece = pieces; piece < pieces + count;) {
        long long offset = piece->offset, end = offset;
        int taken = 0;
        for (; piece < pieces + count && piece->offset == end && taken < PARTS_MAX; end += piece++->pages.len)
            parts[taken++] = (struct iovec){piece->pages.buf, (size_t)piece->pages.len};
        while (pwritev(fd, parts, taken, offset) < 0)
            if (errno != EINTR) return errno;
    }
    return 0;
}

PyObject *write_pieces(PyObject *Py_UNUSED(module), PyObject *args) {
    int fd, error = 0;
    PyObject *list, *kept; /* a tuple, because other threads could change the list */
    if (!PyArg_ParseTuple(args, "iO!", &fd, &PyList_Type, &list) || !(kept = PyList_AsTuple(list))) return NULL;
    Py_ssize_t count = PyTuple_Size(kept);
    Piece *pieces = PyMem_Calloc((size_t)count, sizeof *pieces);
    bool is_ok = pieces || PyErr_NoMemory();
    Py_ssize_t parsed = 0;
    while (is_ok && parsed < count)
        parsed += is_ok =
            PyArg_ParseTuple(PyTuple_GetItem(kept, parsed), "Ly*", &pieces[parsed].offset, &pieces[parsed].pages);
    if (is_ok && count) {
        Py_BEGIN_ALLOW_THREADS
        error = write_all(fd, pieces, count);
        Py_END_ALLOW_THREADS
    }
    while (parsed) PyBuffer_Release(&pieces[--parsed].pages);
    PyMem_Free(pieces);
    Py_DECREF(kept);
    if (!error) return is_ok ? Py_NewRef(Py_None) : NULL;
    errno = error;
    return PyErr_SetFromErrno(PyExc_OSError);
}
