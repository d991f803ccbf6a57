/* Reads the fields of a NamedTuple by name, into the members of a struct that have the same names:
 *
 *     GET_FIELD(tuple, view, scl) && GET_FIELD(tuple, view, annulled)
 *
 * The member's type selects the conversion. Objects and bytes are borrowed from the tuple. A failure sets an exception.
 */
#pragma once
#include "python/api.h"

bool get_object(PyObject *tuple, PyObject *name, PyObject **value);

bool get_u64(PyObject *tuple, PyObject *name, u64 *value);

bool get_u32(PyObject *tuple, PyObject *name, u32 *value);

bool get_signed(PyObject *tuple, PyObject *name, long long *value);

bool get_int(PyObject *tuple, PyObject *name, int *value);

bool get_double(PyObject *tuple, PyObject *name, double *value);

bool get_bool(PyObject *tuple, PyObject *name, bool *value);

bool get_input(PyObject *tuple, PyObject *name, Input *value);

/* The caller must release the buffer. */
bool get_writable(PyObject *tuple, PyObject *name, Py_buffer *value);

bool get_typed(PyObject *tuple, PyObject *name, PyTypeObject *type, PyObject **value);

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
