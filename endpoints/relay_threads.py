"""The relay's fast path: threads that forward bytes without the GIL (native/sockets/forwarding.c).

The event loop owns all sockets, and lends the threads one direction of a session at a time. It must take that back
before it reads the source, writes to the target, or closes either.
"""

import asyncio
import os
import select
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

from native import core, has
from runtime.system.cgroups import usable_cpus

_THREADS_MAX: Final = 16
_BUFFER_BYTES: Final = 256 * 1024


class _Worker:
    """A thread with its epoll set. `on_declined` runs on the event loop, and takes a source's descriptor."""

    def __init__(self, on_declined: Callable[[int], None]) -> None:
        self.source_count = 0
        self._on_declined = on_declined
        self._loop = asyncio.get_running_loop()
        with ExitStack() as stack:
            self.epoll = stack.enter_context(select.epoll())
            self._stop_fd = os.eventfd(0)
            stack.callback(os.close, self._stop_fd)
            self.epoll.register(self._stop_fd, select.EPOLLIN)
            self._thread = threading.Thread(target=self._run, name="relay", daemon=True)
            self._thread.start()
            self._descriptors = stack.pop_all()

    def close(self) -> None:
        os.eventfd_write(self._stop_fd, 1)
        self._thread.join()
        self._descriptors.close()

    def _run(self) -> None:
        buffer = bytearray(_BUFFER_BYTES)
        while (fd := core.run_forwarding(self.epoll.fileno(), self._stop_fd, buffer)) != self._stop_fd:
            self._loop.call_soon_threadsafe(self._on_declined, fd)


class _Source(NamedTuple):
    """A socket that a worker reads."""

    worker: _Worker
    on_return: Callable[[bytes | None], None]


class RelayThreads:
    """The threads that the relays of a process share, at most one for each core. They start when they are needed."""

    def __init__(self) -> None:
        self.limit = min(usable_cpus(), _THREADS_MAX) if has() else 0
        self._workers: list[_Worker] = []
        self._sources: dict[int, _Source] = {}

    def lend(self, fd: int, target_fd: int, on_return: Callable[[bytes | None], None]) -> bool:
        """Let a thread forward from one socket to another. Returns False if none can.

        `on_return` gets the bytes that the thread has read but not sent, or None if the connection is broken.
        """
        opposite = self._sources.get(target_fd)
        worker = opposite.worker if opposite else self._least_loaded()
        if worker is None or not core.start_forwarding(worker.epoll.fileno(), fd, target_fd):
            return False
        worker.source_count += 1
        self._sources[fd] = _Source(worker, on_return)
        return True

    def take_back(self, fd: int) -> None:
        """Stop forwarding from a socket, if it is lent, and call its `on_return`. That is safe at any time."""
        if source := self._sources.pop(fd, None):
            source.worker.source_count -= 1
            source.on_return(core.stop_forwarding(fd))

    def close(self) -> None:
        """Stop the threads. Their sessions continue on the event loop."""
        self.limit = 0
        for fd in list(self._sources):
            self.take_back(fd)
        while self._workers:
            self._workers.pop().close()

    def _least_loaded(self) -> _Worker | None:
        if len(self._workers) < self.limit and all(each.source_count for each in self._workers):
            with suppress(OSError, RuntimeError):  # the process is at its limit of descriptors or threads
                self._workers.append(_Worker(self.take_back))
        return min(self._workers, key=lambda each: each.source_count, default=None)
