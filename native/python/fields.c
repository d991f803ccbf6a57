#include "python/fields.h"

bool get_object(PyObject *tuple, PyObject *name, PyObject **value) {
    if (!name || !(*value = PyObject_GetAttr(tuple, name))) return false;
    bool is_stored = Py_REFCNT(*value) > 1;
    Py_DECREF(*value);
    return is_stored || PyErr_Format(PyExc_TypeError, "%U is computed, so it cannot be borrowed", name);
}

bool get_u64(PyObject *tuple, PyObject *name, u64 *value) {
    PyObject *field;
    return get_object(tuple, name, &field) &&
           ((*value = PyLong_AsUnsignedLongLong(field)) != (u64)-1 || !PyErr_Occurred());
}

bool get_u32(PyObject *tuple, PyObject *name, u32 *value) {
    u64 wide;
    return get_u64(tuple, name, &wide) &&
           ((*value = (u32)wide) == wide || PyErr_Format(PyExc_OverflowError, "%U has more than 32 bits", name));
}

bool get_signed(PyObject *tuple, PyObject *name, long long *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && ((*value = PyLong_AsLongLong(field)) != -1 || !PyErr_Occurred());
}

bool get_int(PyObject *tuple, PyObject *name, int *value) {
    long long wide;
    return get_signed(tuple, name, &wide) &&
           ((*value = (int)wide) == wide || PyErr_Format(PyExc_OverflowError, "%U has more than 32 bits", name));
}

bool get_double(PyObject *tuple, PyObject *name, double *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && ((*value = PyFloat_AsDouble(field)) != -1 || !PyErr_Occurred());
}

bool get_bool(PyObject *tuple, PyObject *name, bool *value) {
    PyObject *field;
    int truth = get_object(tuple, name, &field) ? PyObject_IsTrue(field) : -1;
    *value = truth > 0;
    return truth >= 0;
}

bool get_input(PyObject *tuple, PyObject *name, Input *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && open_input(field, value);
}

bool get_writable(PyObject *tuple, PyObject *name, Py_buffer *value) {
    PyObject *field;
    return get_object(tuple, name, &field) && PyObject_GetBuffer(field, value, PyBUF_WRITABLE) == 0;
}

bool get_typed(PyObject *tuple, PyObject *name, PyTypeObject *type, PyObject **value) {
    return get_object(tuple, name, value) &&
           (PyObject_TypeCheck(*value, type) || PyErr_Format(PyExc_TypeError, "%U must be a %R", name, type));
}
