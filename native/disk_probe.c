/* Times one read for runtime/system/disk_load.py. Python could not tell the wait for the disk from that for the GIL.
 */
#include "python/module.h"
#include "io.h"

#include <stdio.h>
#include <unistd.h>

enum { PROBE_BYTES = 4096 };

/* Returns how long this thread has been runnable without a core, or 0 if the kernel does not count that. */
static double waited_for_cpu_s(void) {
    u64 waited_ns;
    FILE *file = fopen("/proc/thread-self/schedstat", "re");
    if (!file) return 0;
    if (fscanf(file, "%*u %llu", &waited_ns) != 1) waited_ns = 0;
    fclose(file);
    return (double)waited_ns / 1e9;
}

/* Takes a descriptor with O_DIRECT. Returns the seconds that a read took, and at least its wait for a core. */
PyObject *time_read(PyObject *Py_UNUSED(module), PyObject *args) {
    _Alignas(PROBE_BYTES) u8 block[PROBE_BYTES];
    double took_s, for_cpu_s;
    int fd;
    if (!PyArg_ParseTuple(args, "i", &fd)) return NULL;
    Py_BEGIN_ALLOW_THREADS
    for_cpu_s = waited_for_cpu_s();
    long long began_us = now_us();
    took_s = pread(fd, block, sizeof block, 0) == sizeof block ? (double)(now_us() - began_us) / 1e6 : 0;
    for_cpu_s = waited_for_cpu_s() - for_cpu_s;
    Py_END_ALLOW_THREADS
    return Py_BuildValue("(dd)", took_s, for_cpu_s);
}
