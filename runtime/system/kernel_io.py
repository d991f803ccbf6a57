"""Syncs and reads files with Linux AIO (io_submit(2)): no thread waits for the result, which an eventfd signals.

With a worker thread, both threads would acquire the GIL several times. Measured on a busy virtual machine: 150 instead
of 450 us of CPU for each sync, and a quarter less time.

    iocb, 64 bytes     u64 data, u32 key, u32 flags, u16 opcode, i16 priority, u32 fd, u64 buffer, u64 bytes, i64 offset,
                       u64 zero, u32 1 for "signal the eventfd", u32 eventfd
    io_event, 32 bytes u64 data, u64 iocb, i64 result (bytes read, or an errno below zero), i64 zero
"""

import asyncio
import ctypes
import errno
import os
import platform
import struct
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from runtime.files.disk_threads import DiskThreads

_IOCB: Final = struct.Struct("<QIIHhIQQqQII")
_EVENT: Final = struct.Struct("<QQqq")
assert _IOCB.size == 64
assert _EVENT.size == 32
_PREAD: Final = 0
_FDATASYNC: Final = 3
_NO_WAIT: Final = 8
_SIGNAL_EVENTFD: Final = 1
_IN_FLIGHT_MAX: Final = 64

_CALLS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}
"""The numbers of the system calls io_setup, io_destroy, io_getevents and io_submit, which the C library lacks."""

OnSynced = Callable[[BaseException | None], None]
"""A callback for a completed sync. It receives the error if the sync has failed, and must not raise."""


class KernelIo:
    """The AIO context of one event loop. The constructor raises OSError if the kernel lacks AIO, or
    a container forbids it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        if sys.platform != "linux" or platform.machine() not in _CALLS:
            raise OSError(errno.ENOSYS, "no io_submit that is known here")
        setup, destroy, self._getevents, self._submit = _CALLS[platform.machine()]
        self._syscall = ctypes.CDLL(None, use_errno=True).syscall
        self._syscall.restype = ctypes.c_long
        self._context = ctypes.c_ulong(0)
        self._call(setup, _IN_FLIGHT_MAX, ctypes.byref(self._context))
        self._eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._iocb = ctypes.create_string_buffer(_IOCB.size)
        self._iocbs = (ctypes.c_void_p * 1)(ctypes.addressof(self._iocb))
        self._events = ctypes.create_string_buffer(_IN_FLIGHT_MAX * _EVENT.size)
        self._waiting: dict[int, Callable[[int], None]] = {}
        self._count = 0
        self._submitter = DiskThreads(1)
        weakref.finalize(self, _release, self._syscall, destroy, self._context, self._eventfd)
        loop.add_reader(self._eventfd, self._on_done)

    def _call(self, *arguments: object) -> int:
        found = int(self._syscall(*arguments))
        if found < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        return found

    def fdatasync(self, fd: int, done: OnSynced) -> None:
        """Start to sync everything that was written to the file so far.

        Raises OSError if the kernel refuses the request. That does not indicate a fault of the file.
        """
        number = self._describe(self._iocb, _FDATASYNC, 0, fd, (0, 0, 0))
        self._call(self._submit, self._context, 1, self._iocbs)
        self._waiting[number] = lambda result: done(_error(result) if result else None)

    def read(self, fd: int, address: int, size: int, offset: int, done: Callable[[int], None]) -> None:
        """Start to read into memory from a file that was opened with O_DIRECT. Address, size and offset must be aligned.

        `done` receives the number of bytes or a negative errno, and must not raise. The kernel refuses a read while the
        range has dirty pages. A thread submits the read, because that blocks while the disk's queue is full.
        Raises OSError if too many are in flight.
        """
        iocb, loop = ctypes.create_string_buffer(_IOCB.size), asyncio.get_running_loop()
        number = self._describe(iocb, _PREAD, _NO_WAIT, fd, (address, size, offset))

        def submit() -> None:
            if self._syscall(self._submit, self._context, 1, ctypes.byref(ctypes.pointer(iocb))) < 0:
                result = -ctypes.get_errno()
                with suppress(RuntimeError):  # the event loop is closed
                    loop.call_soon_threadsafe(lambda: self._waiting.pop(number)(result))

        self._submitter.submit(submit)
        self._waiting[number] = done

    def _describe(
        self,
        iocb: "ctypes.Array[ctypes.c_char]",
        opcode: int,
        flags: int,
        fd: int,
        transfer: tuple[int, int, int],
    ) -> int:
        """Fill in a request, and return its number."""
        if len(self._waiting) >= _IN_FLIGHT_MAX:
            raise OSError(errno.EAGAIN, "too many requests are under way")
        self._count += 1
        fields = (self._count, 0, flags, opcode, 0, fd, *transfer, 0, _SIGNAL_EVENTFD, self._eventfd)
        _IOCB.pack_into(iocb, 0, *fields)
        return self._count

    def _on_done(self) -> None:
        os.eventfd_read(self._eventfd)
        count = self._call(self._getevents, self._context, 0, _IN_FLIGHT_MAX, self._events, None)
        for at in range(count):
            number, _, result, _ = _EVENT.unpack_from(self._events, at * _EVENT.size)
            self._waiting.pop(number)(result)


def _error(result: int) -> OSError:
    return OSError(-result, os.strerror(-result))


def _release(syscall: Callable[..., int], destroy: int, context: ctypes.c_ulong, eventfd: int) -> None:
    syscall(destroy, context)
    os.close(eventfd)
