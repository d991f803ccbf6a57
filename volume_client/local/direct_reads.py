"""Reads the local cache with O_DIRECT and kernel AIO. That saves a copy, and the kernel caches the mount's files anyway."""

import asyncio
import ctypes
import errno
import mmap
import os
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import Final

from runtime.system.kernel_io import KernelIo
from volume.limits import KIB, MIB

OnRead = Callable[[bytes | memoryview | OSError], None]

_ALIGNMENT: Final = 4 * KIB
_SMALL_BYTES: Final = 32 * KIB
_LARGE_BYTES: Final = MIB + 16 * KIB
"""The size of the longest run, plus the overhead of encryption and alignment."""

_SMALL_AREA_BYTES: Final = 64 * _SMALL_BYTES
_MEMORY_BYTES: Final = _SMALL_AREA_BYTES + 32 * _LARGE_BYTES


class _Buffers:
    """Aligned buffers for the reads in flight. They use huge pages if possible, which the kernel
    pins and transfers whole."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, _MEMORY_BYTES, mmap.MAP_PRIVATE)
        with suppress(OSError):
            self._memory.madvise(mmap.MADV_HUGEPAGE)
        self.view = memoryview(self._memory)
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory))
        self.small = list(reversed(range(0, _SMALL_AREA_BYTES, _SMALL_BYTES)))
        self.large = list(reversed(range(_SMALL_AREA_BYTES, _MEMORY_BYTES, _LARGE_BYTES)))
        """The offsets of the free buffers. The most recently used one is reused first."""
        self._count = len(self.small) + len(self.large)

    def release_if_unused(self) -> None:
        """Return the memory to the kernel if no read uses it. The next read gets new memory at the same address."""
        if len(self.small) + len(self.large) == self._count:
            self._memory.madvise(mmap.MADV_DONTNEED)


class DirectReads:
    """The asynchronous reads of one file. They share one timer, because a timer for each would cost a tenth of a read."""

    def __init__(self, timeout_s: float) -> None:
        self.fd = -1
        """The file's descriptor, or -1 if the file system does not support O_DIRECT."""
        self._timeout_s = timeout_s
        self._waiting: dict[int, tuple[float, OnRead]] = {}
        """The reads in flight with their deadlines, keyed by buffer offset, oldest first."""
        self._has_timer = False

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    @cached_property
    def _buffers(self) -> _Buffers:
        return _Buffers()

    @cached_property
    def _kernel(self) -> KernelIo | None:
        with suppress(OSError):
            return KernelIo(self._loop)
        return None

    def begin(self, offset: int, size: int, done: OnRead) -> None:
        """See CacheFiles.begin_read."""
        try:
            at = self._submit(offset, size)
        except OSError as error:
            done(error)
            return
        self._waiting[at] = self._loop.time() + self._timeout_s, done
        if not self._has_timer:
            self._has_timer = True
            self._loop.call_later(self._timeout_s, self._expire)

    def _submit(self, offset: int, size: int) -> int:
        """Submit a read, and return the offset of its buffer. Raises OSError."""
        if self.fd < 0 or self._kernel is None:
            raise OSError(errno.ENOSYS, "no direct reads")
        buffers, skip = self._buffers, offset % _ALIGNMENT
        length = skip + size + -(skip + size) % _ALIGNMENT
        free = buffers.small if length <= _SMALL_BYTES else buffers.large
        if not free or length > _LARGE_BYTES:
            raise OSError(errno.EAGAIN, "no buffer for this read")
        on_read = partial(self._on_read, free, free[-1], skip, size)
        self._kernel.read(self.fd, buffers.address + free[-1], length, offset - skip, on_read)
        return free.pop()

    def _on_read(self, free: list[int], at: int, skip: int, size: int, result: int) -> None:
        """Complete a read. Its buffer becomes free only now, even if the read has timed out."""
        if result < 0:
            self._finish(at, OSError(-result, os.strerror(-result)))
        else:
            self._finish(at, self._buffers.view[at + skip : at + min(result, skip + size)])
        free.append(at)

    def _finish(self, at: int, result: memoryview | OSError) -> None:
        if waiting := self._waiting.pop(at, None):
            waiting[1](result)

    def _expire(self) -> None:
        while self._waiting:
            at, (deadline, _) = next(iter(self._waiting.items()))
            if deadline > self._loop.time():
                self._loop.call_at(deadline, self._expire)
                return
            self._finish(at, TimeoutError("the disk does not answer"))
        self._has_timer = False
        self._buffers.release_if_unused()
