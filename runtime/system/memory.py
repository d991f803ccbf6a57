"""Buffers for large messages and scans, and the return of free memory to the kernel."""

import asyncio
import ctypes
import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from runtime.clock import until_tick
from runtime.system import linux
from runtime.system.buffer_pool import BufferPool
from runtime.system.cgroups import usable_bytes
from volume.limits import MIB, PAGE_SIZE_BYTES, READ_PAGES_MAX
from volume.machine_memory import divide_memory

_POLL_S: Final = 4.0
_IDLE_CPU_S: Final = 0.1
"""A process is idle if it has used less CPU time than this between two polls."""

_PARTIAL_COLLECTIONS: Final = 100

_PIECE_BYTES: Final = 8 * MIB
_KEPT_BYTES: Final = 32 * MIB
"""A busy process keeps this much free memory. Otherwise each large message gets new memory, with a fault for each page."""

scan_buffers: Final = BufferPool(96, READ_PAGES_MAX * PAGE_SIZE_BYTES)
"""For the pages of large reads, while they are in the page cache or wait to be written to the local cache."""

_new_bytes: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_void_p, ctypes.c_ssize_t)(
    ("PyBytes_FromStringAndSize", ctypes.pythonapi)
)
_view_of: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.c_char_p, ctypes.c_ssize_t, ctypes.c_int)(
    ("PyMemoryView_FromMemory", ctypes.pythonapi)
)
_PYBUF_WRITE: Final = 0x200


def unfilled_bytes(size: int) -> tuple[bytes, memoryview]:
    """Allocate a bytes object without content, and a writable view through which to fill it. This saves a copy.

    The view does not keep the object alive. Fill all of it and drop the view before the object is used.
    """
    assert size > 1, "CPython shares shorter bytes objects"
    data: bytes = _new_bytes(None, size)
    return data, _view_of(data, size, _PYBUF_WRITE)


@contextmanager
def collector_paused() -> Iterator[None]:
    """Pause the garbage collector while many lasting objects are created. It would scan them again and again."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def postpone_full_collections() -> None:
    """For a process that keeps objects for each segment: one fork would otherwise cause several scans of all of them."""
    young, middle, _ = gc.get_threshold()
    gc.set_threshold(young, middle, _PARTIAL_COLLECTIONS)


def release_free_memory() -> None:
    """Return the free pages of the heap and the free scan buffers to the kernel."""
    linux.release_free_memory()
    scan_buffers.release_free_memory()


async def release_when_idle() -> None:
    """Return free memory to the kernel after each period of activity. A busy process would need it again immediately.

    Where memory is scarce, a busy process returns its free heap too. Otherwise each one would keep its own peak.
    """
    is_scarce = divide_memory(usable_bytes()).is_scarce
    linux.keep_freed_memory(_PIECE_BYTES, _KEPT_BYTES)
    released_at_cpu_s = -_IDLE_CPU_S
    while True:
        before_s = time.process_time()
        await asyncio.sleep(until_tick(_POLL_S))
        cpu_s = time.process_time()
        if cpu_s - before_s < _IDLE_CPU_S < cpu_s - released_at_cpu_s:
            release_free_memory()
            released_at_cpu_s = cpu_s
        elif is_scarce and cpu_s - before_s >= _IDLE_CPU_S:
            linux.release_free_memory()
