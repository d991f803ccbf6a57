"""Reads the local cache with O_DIRECT and without a thread. That saves a copy, and the kernel caches the mount's files anyway."""

import asyncio
import errno
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial

from runtime.kernel_io import KernelIo

OnRead = Callable[[bytes | memoryview | OSError], None]


class DirectReads:
    """The reads of one file. They share one timer, because a timer for each would cost a tenth of a read."""

    def __init__(self, timeout_s: float) -> None:
        self.fd = -1
        """-1 if the file system has no O_DIRECT."""
        self._timeout_s = timeout_s
        self._waiting: dict[int, tuple[float, OnRead]] = {}
        """The reads under way by their numbers, oldest first, with their deadlines."""
        self._count = 0
        self._has_timer = False

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    @cached_property
    def _kernel(self) -> KernelIo | None:
        with suppress(OSError):
            return KernelIo(self._loop)
        return None

    def begin(self, offset: int, size: int, done: OnRead) -> None:
        """See CacheFiles.begin_read."""
        if self.fd < 0 or self._kernel is None:
            done(OSError(errno.ENOSYS, "no direct reads"))
            return
        self._count += 1
        try:
            self._kernel.read(self.fd, offset, size, partial(self._finish, self._count))
        except OSError as error:
            done(error)
            return
        self._waiting[self._count] = self._loop.time() + self._timeout_s, done
        if not self._has_timer:
            self._has_timer = True
            self._loop.call_later(self._timeout_s, self._expire)

    def _finish(self, number: int, result: memoryview | OSError) -> None:
        if waiting := self._waiting.pop(number, None):
            waiting[1](result)

    def _expire(self) -> None:
        while self._waiting:
            number, (deadline, _) = next(iter(self._waiting.items()))
            if deadline > self._loop.time():
                self._loop.call_at(deadline, self._expire)
                return
            self._finish(number, TimeoutError("the disk does not answer"))
        self._has_timer = False
