/* The functions of plain_log_messages.py, in C. They perform no I/O.
 *
 * The readers know only the encoding that our own writers use. For all other bytes they return None, and the caller
 * gives the message to protobuf. All input is read through `take`, which checks the bounds.
 */
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030B0000
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

typedef unsigned long long u64;

/* Protobuf's keys for the fields in proto/storage.proto: https://protobuf.dev/programming-guides/encoding */
enum { VOLUME = 1 << 3, EPOCH = 2 << 3, VDL = 3 << 3, READ_FLOOR = 4 << 3, FRAMES = 5 << 3 | 2 };
enum { GROUP = 1 << 3 | 2, SCL = 2 << 3 | 2 };
enum { VARINT_BYTES_MAX = 10 };

/* A frame of format 2 (volume/frame.py). */
enum { HEADER_SIZE = 72, CRC_OFFSET = 68 };
static const uint8_t FRAME_BEGIN[] = {'S', 'X', 'F', 'R', 2, 0};

static PyObject *header_class, *extend_checksum;
static u64 body_bytes_max;

static PyObject *bind(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *class, *extend;
    if (!PyArg_ParseTuple(args, "O!OK", &PyType_Type, &class, &extend, &body_bytes_max)) return NULL;
    if (!PyType_IsSubtype((PyTypeObject *)class, &PyTuple_Type))
        return PyErr_Format(PyExc_TypeError, "a frame's header must be a named tuple");
    header_class = Py_NewRef(class);
    extend_checksum = Py_NewRef(extend);
    return Py_NewRef(Py_None);
}

/* Reading */

typedef struct {
    const uint8_t *at;
    size_t left;
} Input;

static bool open_input(PyObject *bytes, Input *input) {
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(bytes, &data, &size) < 0) return false;
    *input = (Input){(const uint8_t *)data, (size_t)size};
    return true;
}

/* The next `size` bytes; NULL if fewer are left. */
static const uint8_t *take(Input *input, u64 size) {
    if (size > input->left) return NULL;
    input->at += size;
    input->left -= size;
    return input->at - size;
}

static bool take_key(Input *input, uint8_t key) { return input->left && *input->at == key && take(input, 1); }

/* Refuses a number that is padded with zeros, or has more than 64 bits. */
static bool take_varint(Input *input, u64 *value) {
    *value = 0;
    for (int shift = 0;; shift += 7) {
        const uint8_t *byte = take(input, 1);
        if (!byte || (shift && !*byte) || (shift == 63 && *byte > 1)) return false;
        *value |= (u64)(*byte & 0x7F) << shift;
        if (*byte < 0x80) return true;
    }
}

/* A field with a number. An absent field is 0. */
static bool take_number(Input *input, uint8_t key, u64 *value) {
    *value = 0;
    return !take_key(input, key) || take_varint(input, value);
}

static bool take_bytes(Input *input, uint8_t key, Input *field) {
    u64 size;
    if (!take_key(input, key) || !take_varint(input, &size)) return false;
    *field = (Input){take(input, size), size};
    return field->at != NULL;
}

/* A repeated field with exactly one number. */
static bool take_single(Input *input, uint8_t key, u64 *value) {
    Input field;
    return take_bytes(input, key, &field) && take_varint(&field, value) && !field.left;
}

static u64 u32_at(const uint8_t *at) { return at[0] | (u64)at[1] << 8 | (u64)at[2] << 16 | (u64)at[3] << 24; }
static u64 u64_at(const uint8_t *at) { return u32_at(at) | u32_at(at + 4) << 32; }

static bool add_to_checksum(u64 *crc, const uint8_t *data, u64 size) {
    PyObject *found = PyObject_CallFunction(extend_checksum, "Ky#", *crc, data, (Py_ssize_t)size);
    if (!found) return false;
    *crc = PyLong_AsUnsignedLongLong(found);
    Py_DECREF(found);
    return !PyErr_Occurred();
}

/* The next frame as (header, bytes). NULL if it is damaged, or if an exception is set. */
static PyObject *take_frame(Input *input) {
    const uint8_t *head = take(input, HEADER_SIZE);
    if (!head || memcmp(head, FRAME_BEGIN, sizeof FRAME_BEGIN)) return NULL;
    u64 volume = u64_at(head + 8), group = u32_at(head + 16), records = u32_at(head + 20), epoch = u64_at(head + 24);
    u64 prev = u64_at(head + 32), first = u64_at(head + 40), last = u64_at(head + 48), vdl = u64_at(head + 56);
    u64 size = u32_at(head + 64), crc = 0;
    const uint8_t *body = take(input, size);
    if (!body || !size || size > body_bytes_max || prev >= first || first > last) return NULL;
    if (!add_to_checksum(&crc, head, CRC_OFFSET) || !add_to_checksum(&crc, body, size)) return NULL;
    if (crc != u32_at(head + CRC_OFFSET)) return NULL;

    PyObject *args = Py_BuildValue("((KKKKKKKKKK))", volume, group, records, epoch, prev, first, last, vdl, size, crc);
    if (!args) return NULL;
    newfunc new_tuple = (newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new);
    PyObject *header = new_tuple((PyTypeObject *)header_class, args, NULL);
    Py_DECREF(args);
    return header ? Py_BuildValue("(Ny#)", header, head, (Py_ssize_t)(HEADER_SIZE + size)) : NULL;
}

static PyObject *read_log(PyObject *Py_UNUSED(module), PyObject *message) {
    Input input, blob;
    u64 ignored, vdl, read_floor;
    if (!header_class) return PyErr_Format(PyExc_RuntimeError, "call bind first");
    if (!open_input(message, &input)) return NULL;
    if (!take_number(&input, VOLUME, &ignored) || !take_number(&input, EPOCH, &ignored) ||
        !take_number(&input, VDL, &vdl) || !take_number(&input, READ_FLOOR, &read_floor) ||
        !take_bytes(&input, FRAMES, &blob) || input.left || !blob.left)
        return Py_NewRef(Py_None);

    PyObject *frames = PyList_New(0);
    if (!frames) return NULL;
    while (blob.left) {
        PyObject *frame = take_frame(&blob);
        bool added = frame && PyList_Append(frames, frame) == 0;
        Py_XDECREF(frame);
        if (!added) {
            Py_DECREF(frames);
            return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
        }
    }
    return Py_BuildValue("(NKK)", frames, vdl, read_floor);
}

static PyObject *read_ack(PyObject *Py_UNUSED(module), PyObject *message) {
    Input input;
    u64 group, scl;
    if (!open_input(message, &input)) return NULL;
    if (!take_single(&input, GROUP, &group) || !take_single(&input, SCL, &scl) || input.left || group > UINT32_MAX)
        return Py_NewRef(Py_None);
    return Py_BuildValue("(KK)", group, scl);
}

/* Writing. Each `put` returns the end of the bytes that it wrote. */

static int as_u64(PyObject *number, void *value) {
    *(u64 *)value = PyLong_AsUnsignedLongLong(number);
    return !PyErr_Occurred();
}

static uint8_t *put_varint(uint8_t *to, u64 value) {
    for (; value > 0x7F; value >>= 7) *to++ = (uint8_t)(value | 0x80);
    *to = (uint8_t)value;
    return to + 1;
}

static uint8_t *put_number(uint8_t *to, uint8_t key, u64 value) {
    return value ? put_varint(put_varint(to, key), value) : to;
}

static uint8_t *put_single(uint8_t *to, uint8_t key, u64 value) {
    uint8_t *end = put_varint(to + 2, value);
    to[0] = key;
    to[1] = (uint8_t)(end - to - 2);
    return end;
}

static PyObject *encode_ack(PyObject *Py_UNUSED(module), PyObject *args) {
    u64 group, scl;
    uint8_t message[2 * (2 + VARINT_BYTES_MAX)];
    if (!PyArg_ParseTuple(args, "O&O&", as_u64, &group, as_u64, &scl)) return NULL;
    if (group > UINT32_MAX) return PyErr_Format(PyExc_ValueError, "group %llu has more than 32 bits", group);
    uint8_t *end = put_single(put_single(message, GROUP, group), SCL, scl);
    return PyBytes_FromStringAndSize((char *)message, end - message);
}

static PyObject *encode_log(PyObject *Py_UNUSED(module), PyObject *args) {
    u64 volume, epoch, vdl, size = 0;
    PyObject *frames;
    Input frame;
    if (!PyArg_ParseTuple(args, "O&O&O&O!", as_u64, &volume, as_u64, &epoch, as_u64, &vdl, &PyList_Type, &frames))
        return NULL;
    /* No Python code runs from here on, so the list cannot change between the two loops. */
    Py_ssize_t count = PyList_Size(frames);
    for (Py_ssize_t i = 0; i < count; i++) {
        if (!open_input(PyList_GetItem(frames, i), &frame)) return NULL;
        size += frame.left;
        if (size > PY_SSIZE_T_MAX / 2) return PyErr_NoMemory();
    }
    uint8_t head[5 * (1 + VARINT_BYTES_MAX)];
    uint8_t *end = put_number(put_number(head, VOLUME, volume), EPOCH, epoch);
    end = put_number(put_number(end, VDL, vdl), READ_FLOOR, vdl);
    size_t filled = (size_t)(put_varint(put_varint(end, FRAMES), size) - head);

    PyObject *message = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)(filled + size));
    if (!message) return NULL;
    char *to = PyBytes_AsString(message);
    memcpy(to, head, filled);
    for (Py_ssize_t i = 0; i < count && open_input(PyList_GetItem(frames, i), &frame); i++) {
        memcpy(to + filled, frame.at, frame.left);
        filled += frame.left;
    }
    return message;
}

static PyMethodDef functions[] = {
    {"bind", bind, METH_VARARGS, "Name the class of headers, the checksum function, and the largest body."},
    {"encode_log", encode_log, METH_VARARGS, NULL},
    {"read_log", read_log, METH_O, NULL},
    {"encode_ack", encode_ack, METH_VARARGS, NULL},
    {"read_ack", read_ack, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "_log_messages", .m_size = -1, .m_methods = functions};

PyMODINIT_FUNC PyInit__log_messages(void) { return PyModule_Create(&definition); }
