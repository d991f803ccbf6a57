/* Reads the fields of a NamedTuple by name, into the members of a struct that have the same names:
 *
 *     GET_FIELD(tuple, view, scl) && GET_FIELD(tuple, view, annulled)
 *
 * The member's type selects the conversion. Objects and bytes are borrowed from the tuple. A failure sets an exception.
 */
#pragma once
#include "native.h"

static inline bool get_object(PyObject *tuple, PyObject *name, PyObject **value) {
    if (!name || !(*value = PyObject_GetAttr(tuple, name))) return false;
    bool is_stored = Py_REFCNT(*value) > 1;
    Py_DECREF(*value);
    return is_stored || PyErr_Format(PyExc_TypeError, "%U is computed, so it cannot be borrowed", name);
}

static inline bool get_u64(PyObject *tuple, PyObject *name, u64 *value) {
    PyObject *field;
    return get_object(tuple, name, &field) &&
           ((*value = PyLong_AsUnsignedLongLong(field)) != (u64)-1 || !PyErr_Occurred());
}

static inline bool get_u32(PyObject *tuple, PyObject *name, u32 *value) {
    u64 wide;
    return get_u64(tuple, name, &wide) &&
           ((*value = (u32)wide) == wide || PyErr_Format(PyExc_OverflowError, "%U has more than 32 bits", name));
}

static inline bool get_signed(PyObject *tuple, PyObject *name, long long *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && ((*value = PyLong_AsLongLong(field)) != -1 || !PyErr_Occurred());
}

static inline bool get_int(PyObject *tuple, PyObject *name, int *value) {
    long long wide;
    return get_signed(tuple, name, &wide) &&
           ((*value = (int)wide) == wide || PyErr_Format(PyExc_OverflowError, "%U has more than 32 bits", name));
}

static inline bool get_double(PyObject *tuple, PyObject *name, double *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && ((*value = PyFloat_AsDouble(field)) != -1 || !PyErr_Occurred());
}

static inline bool get_bool(PyObject *tuple, PyObject *name, bool *value) {
    PyObject *field;
    int truth = get_object(tuple, name, &field) ? PyObject_IsTrue(field) : -1;
    *value = truth > 0;
    return truth >= 0;
}

static inline bool get_input(PyObject *tuple, PyObject *name, Input *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && open_input(field, value);
}

/* The caller must release the buffer. */
static inline bool get_writable(PyObject *tuple, PyObject *name, Py_buffer *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && PyObject_GetBuffer(field, value, PyBUF_WRITABLE) == 0;
}

static inline bool get_typed(PyObject *tuple, PyObject *name, PyTypeObject *type, PyObject **value) {
    return get_object(tuple, name, value) &&
           (PyObject_TypeCheck(*value, type) || PyErr_Format(PyExc_TypeError, "%U must be a %R", name, type));
}

/* A new string for each lookup would miss Python's cache of attributes, and displace its entries. NULL after an
 * exception. */
#define INTERNED(text)                                             \
    ({                                                             \
        static PyObject *interned;                                 \
        interned ?: (interned = PyUnicode_InternFromString(text)); \
    })

#define GET_FIELD(tuple, into, name) \
    _Generic((into)->name,           \
        u64: get_u64,                \
        u32: get_u32,                \
        long long: get_signed,       \
        Py_buffer: get_writable,     \
        int: get_int,                \
        double: get_double,          \
        bool: get_bool,              \
        Input: get_input,            \
        PyObject *: get_object)(tuple, INTERNED(#name), &(into)->name)

#define GET_LIST(tuple, into, name) get_typed(tuple, INTERNED(#name), &PyList_Type, &(into)->name)
#define GET_DICT(tuple, into, name) get_typed(tuple, INTERNED(#name), &PyDict_Type, &(into)->name)

/* Calls `parse(field, into)` for a field that is itself a tuple or a list. */
#define PARSE_FIELD(tuple, name, parse, into)                             \
    ({                                                                    \
        PyObject *field;                                                  \
        get_object(tuple, INTERNED(#name), &field) && parse(field, into); \
    })
