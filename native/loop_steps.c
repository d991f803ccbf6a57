/* Times the steps of the process's event loop, for runtime/loop_steps.py. A step lasts from the return of one poll to
 * the start of the next. libuv calls the two callbacks on the loop's thread, without the GIL. */
#include "python/module.h"
#include "base.h"
#include <time.h>

static struct {
    void *loop;
    uint64_t (*uv_now)(const void *loop);
    u64 blocked_from_ms; /* a shorter step does not count in `blocked_ms` */
    u64 began_ms; /* 0 while libuv polls and runs I/O callbacks: it has then cached the time of the poll's return */
    u64 blocked_ms, longest_ms;
} steps;

static u64 now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (u64)now.tv_sec * 1000 + (u64)now.tv_nsec / 1000000;
}

static u64 step_start_ms(void) { return steps.began_ms ?: steps.uv_now(steps.loop); }

static u64 end_step(void) {
    u64 now = now_ms(), began = step_start_ms(), took = now > began ? now - began : 0;
    if (took >= steps.blocked_from_ms) steps.blocked_ms += took;
    if (took > steps.longest_ms) steps.longest_ms = took;
    return now;
}

static void before_poll(void *Py_UNUSED(handle)) {
    end_step();
    steps.began_ms = 0;
}

static void after_poll(void *Py_UNUSED(handle)) { steps.began_ms = step_start_ms(); }

/* Takes the addresses of the loop, or 0 to stop, and of uv_now.
 * Returns those of the callbacks for a prepare and a check handle. */
PyObject *watch_steps(PyObject *Py_UNUSED(module), PyObject *args) {
    u64 loop, uv_now;
    if (!PyArg_ParseTuple(args, "KKK", &loop, &uv_now, &steps.blocked_from_ms)) return NULL;
    steps.loop = (void *)(uintptr_t)loop;
    steps.uv_now = (uint64_t (*)(const void *))(uintptr_t)uv_now;
    steps.began_ms = now_ms();
    return Py_BuildValue("KK", (u64)(uintptr_t)before_poll, (u64)(uintptr_t)after_poll);
}

/* A fast path starts to poll in place of the loop. Its time counts only beyond the milliseconds that it was given. */
PyObject *pause_step(PyObject *Py_UNUSED(module), PyObject *idle_ms) {
    u64 given = PyLong_AsUnsignedLongLong(idle_ms);
    if (PyErr_Occurred()) return NULL;
    if (steps.loop) steps.began_ms = end_step() + given;
    return Py_NewRef(Py_None);
}

PyObject *resume_step(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) {
    u64 now = now_ms();
    if (steps.began_ms > now) steps.began_ms = now;
    return Py_NewRef(Py_None);
}

/* Returns the sum of the long steps and the longest step since the last call, in milliseconds. */
PyObject *take_step_times(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) {
    PyObject *times = Py_BuildValue("KK", steps.blocked_ms, steps.longest_ms);
    steps.blocked_ms = steps.longest_ms = 0;
    return times;
}
