"""The system calls of native/io.h in virtual time. With them, the simulation runs the C library that is shipped.

A descriptor stands for a Python object, which has the methods that C calls on it. A method raises OSError to fail the
call. To block, it suspends the greenlet in which C runs.

A run of a loop lasts over simulated time while only its streams and requests arrive. The event loop books it before any
other callback of its process, and the seed may end it after any step. A kill ends it without booking.
"""

import asyncio
import ctypes
import errno
import itertools
import random
import select
import time
from collections.abc import Callable
from ctypes import POINTER, c_int, c_long, c_short, c_size_t, c_ssize_t, c_void_p, memmove, string_at
from math import inf
from typing import Any, ClassVar, Final

import greenlet

from native import core
from runtime.clock import Clock
from runtime.fast_path import LoopState
from tests.simulation.process import Process

LOOP: Final = LoopState(epoll_fd=1 << 30, idle_ms=1000)
"""The simulated descriptors begin here, far above the real ones."""

_BOOT_S: Final = 1
"""C takes the time 0 for a timer that is not set."""


class _Polled(ctypes.Structure):
    _fields_ = (("fd", c_int), ("events", c_short), ("revents", c_short))


class _Part(ctypes.Structure):
    _fields_ = (("address", c_void_p), ("size", c_size_t))


class SimIo:
    """The descriptors and the clock of one simulated process."""

    current: ClassVar["SimIo | None"] = None

    def __init__(self, process: Process, clock: Clock) -> None:
        self.process = process
        self.files: dict[int, Any] = {}
        self.error: BaseException | None = None
        """An exception cannot pass through C, so `call` raises it afterwards."""
        self._clock = clock
        self._numbers = itertools.count(LOOP.epoll_fd + 1)

    def open(self, file: object) -> int:
        self.files[fd := next(self._numbers)] = file
        return fd

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Call a function whose C code gets these system calls."""
        outer, SimIo.current = SimIo.current, self
        core.use_io(ctypes.addressof(_TABLE))
        try:
            return function(*arguments)
        finally:
            SimIo.current = outer
            if outer is None:
                core.use_io(0)
                error, self.error = self.error, None
                if error is not None:
                    raise error

    def _file(self, fd: int) -> Any:
        if not self.process.alive:
            raise OSError(errno.EBADF, "the process was killed")
        return self.files[fd]

    # The system calls. None stands for the result 0.

    def clock_gettime(self, clock, now):
        seconds = self._clock.now() if clock == time.CLOCK_REALTIME else _BOOT_S + self._clock.monotonic()
        now[0], now[1] = divmod(1000 * round(seconds * 1e6), 10**9)

    def timerfd_settime(self, fd, flags, setting, before):
        self._file(fd).expire_at(setting[2] - _BOOT_S + setting[3] / 1e9 if setting[2] else inf)

    def poll(self, fds, count, timeout_ms):
        until_s = self._clock.monotonic() + timeout_ms / 1000
        while True:
            for each in (polled := fds[:count]):
                each.revents = select.POLLIN * bool(
                    each.fd >= 0 and each.events and self._file(each.fd).is_readable
                )
            if (ready := sum(each.revents > 0 for each in polled)) or self._clock.monotonic() >= until_s:
                return ready
            self.files[LOOP.epoll_fd].wait(
                until_s, is_blocked=all(each.fd != LOOP.epoll_fd for each in polled)
            )

    def epoll_ctl(self, epoll_fd, operation, fd, event):
        """The virtual loop does not watch a lent stream."""

    def read(self, fd, to, size, flags=0):
        data = self._file(fd).read(size)
        assert len(data) <= size
        memmove(to, data, len(data))
        return len(data)

    def write(self, fd, data, size, flags=0):
        self._file(fd).write(string_at(data, size))
        return size

    recv, send = read, write

    def shutdown(self, fd, how):
        self._file(fd).shut_down()

    def writev(self, fd, parts, count):
        self._file(fd).write(data := b"".join(string_at(each.address, each.size) for each in parts[:count]))
        return len(data)

    def preadv2(self, fd, parts, count, offset, flags):
        (part,) = parts[:count]
        data = self._file(fd).read_at(offset, part.size)
        assert len(data) == part.size, "C would repeat this read in a real thread"
        memmove(part.address, bytes(data), part.size)
        return part.size

    def pwrite(self, fd, data, size, offset):
        self._file(fd).write_at(offset, string_at(data, size))
        return size

    def fdatasync(self, fd):
        self._file(fd).sync()


def _callback(name: str, *types: Any) -> Any:
    def call(*arguments: Any) -> int:
        io, number = SimIo.current, errno.EIO
        try:
            return getattr(io, name)(*arguments) or 0
        except OSError as error:
            number = error.errno or number
        except BaseException as error:
            io.error = io.error or error
        ctypes.set_errno(number)
        return -1

    return ctypes.CFUNCTYPE(*types, use_errno=True)(call)


SIGNATURES: Final = {
    "clock_gettime": (c_int, c_int, POINTER(c_long)),
    "timerfd_settime": (c_int, c_int, c_int, POINTER(c_long), c_void_p),
    "poll": (c_int, POINTER(_Polled), c_size_t, c_int),
    "epoll_ctl": (c_int, c_int, c_int, c_int, c_void_p),
    "recv": (c_ssize_t, c_int, c_void_p, c_size_t, c_int),
    "send": (c_ssize_t, c_int, c_void_p, c_size_t, c_int),
    "shutdown": (c_int, c_int, c_int),
    "read": (c_ssize_t, c_int, c_void_p, c_size_t),
    "write": (c_ssize_t, c_int, c_void_p, c_size_t),
    "writev": (c_ssize_t, c_int, POINTER(_Part), c_int),
    "preadv2": (c_ssize_t, c_int, POINTER(_Part), c_int, c_long, c_int),
    "pwrite": (c_ssize_t, c_int, c_void_p, c_size_t, c_long),
    "fdatasync": (c_int, c_int),
}
"""The members of `Io` in their order, each with the types of its result and its arguments."""

_CALLBACKS: Final = [_callback(name, *types) for name, types in SIGNATURES.items()]
_TABLE: Final = (c_void_p * len(_CALLBACKS))(*(ctypes.cast(each, c_void_p) for each in _CALLBACKS))


class BlockingCall:
    """A call of C that a system call may suspend. The first `resume` starts it."""

    def __init__(self, io: SimIo, function: Callable[[], object]) -> None:
        self._io = io
        self._greenlet = greenlet.greenlet(function)

    @property
    def has_returned(self) -> bool:
        return self._greenlet.dead

    def resume(self) -> None:
        if not self.has_returned:
            caller = self._greenlet.parent = greenlet.getcurrent()
            self._greenlet.gr_context = caller.gr_context
            self._io.call(self._greenlet.switch)

    def suspend(self) -> None:
        self._greenlet.parent.switch()


class FastRun:
    """A run of a fast path in place of a process's event loop. It also stands for that loop's epoll descriptor."""

    def __init__(self, io: SimIo, rng: random.Random, ends: float, book: Callable[[Any], None]) -> None:
        """`ends` is the chance that a poll finds other work. `book` gets the loop's result, or its OSError."""
        self.result: Any = None
        self._io = io
        self._process = io.process
        self._rng = rng
        self._ends = ends
        self._book = book
        self._call: BlockingCall

    def start(self, loop: Callable[[Any], Any], grant: object) -> None:
        def call() -> None:
            try:
                self.result = loop(grant)
            except OSError as error:
                self.result = error

        self._io.files[LOOP.epoll_fd] = self
        self._call = BlockingCall(self._io, call)
        self._process.begin_run(self._finish)
        self.resume()

    @property
    def is_active(self) -> bool:
        return self._process.run == self._finish

    @property
    def is_readable(self) -> bool:
        return not self.is_active or bool(self._process.held) or self._rng.random() < self._ends

    def wait(self, until_s: float, *, is_blocked: bool) -> None:
        """Suspend the loop until this time or `resume`. Unless it is blocked, other work of the process ends the run."""
        timer = asyncio.get_running_loop().call_at(until_s, self.resume, context=self._process.outside)
        self._process.is_blocked = is_blocked
        self._call.suspend()
        self._process.is_blocked = False
        timer.cancel()

    def resume(self) -> None:
        if self.is_active:
            self._call.resume()
            if self._call.has_returned:
                self._process.end_run()

    def _finish(self) -> None:
        self._call.resume()
        assert self._call.has_returned, "a run ignores the work of its event loop"
        if self._process.alive:
            self._book(self.result)
