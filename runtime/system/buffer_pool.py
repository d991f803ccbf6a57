"""A pool of large buffers in huge pages, which the kernel pins and transfers whole."""

import ctypes
import mmap
import weakref
from contextlib import suppress
from functools import cached_property
from heapq import heappop, heappush


class BufferPool:
    """Page-aligned buffers of one size. A buffer is free again when its last view is dropped, in any thread.

    Only one thread may call the methods.
    """

    def __init__(self, count: int, buffer_bytes: int) -> None:
        self._buffer_bytes = buffer_bytes
        self._total_bytes = count * buffer_bytes
        self._free = list(range(0, self._total_bytes, buffer_bytes))
        """A heap of offsets. The lowest is used first, so the pool only occupies as much memory as it needs."""

    @cached_property
    def _memory(self) -> mmap.mmap:
        memory = mmap.mmap(-1, self._total_bytes, mmap.MAP_PRIVATE)
        with suppress(OSError):  # the kernel has no huge pages
            memory.madvise(mmap.MADV_HUGEPAGE)
        return memory

    def take(self, size: int) -> memoryview | None:
        """Return `size` bytes with arbitrary content. Return None if no buffer is free, or half of it would be unused."""
        if not self._free or not self._buffer_bytes // 2 < size <= self._buffer_bytes:
            return None
        memory, offset = self._memory, heappop(self._free)
        buffer = (ctypes.c_char * self._buffer_bytes).from_buffer(memory, offset)
        weakref.finalize(buffer, heappush, self._free, offset)
        return memoryview(buffer).cast("B")[:size]

    def release_free_memory(self) -> None:
        """Return the memory of the free buffers to the kernel."""
        for offset in self._free.copy() if "_memory" in vars(self) else ():
            self._memory.madvise(mmap.MADV_DONTNEED, offset, self._buffer_bytes)
