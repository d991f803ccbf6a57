"""Threads for calls that may wait for a stalled disk."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, TypeVar

T = TypeVar("T")

_QUEUED_MAX: Final = 4096
_NO_ANSWER: Final = "the disk does not answer"


class DiskThreads:
    """A pool of daemon threads. With one thread, calls run in their order, even if their callers were cancelled.

    Unlike `asyncio.to_thread`, a stalled disk neither takes the threads of other work, nor delays Python's exit.
    """

    name = "disk"

    def __init__(self, count: int, timeout_s: float = 0.0) -> None:
        """Without `timeout_s`, a caller waits for as long as the disk takes."""
        self._count = count
        self._started = 0
        self._timeout_s = timeout_s
        self._calls: SimpleQueue[Callable[[], object]] = SimpleQueue()

    def submit(self, call: Callable[[], object]) -> None:
        """Queue a call that raises nothing. Raises OSError."""
        if self._started < self._count:
            with suppress(RuntimeError):
                threading.Thread(target=self._work, name=self.name, daemon=True).start()
                self._started += 1
        if not self._started:
            raise OSError("the process may start no more threads")
        if self._calls.qsize() >= _QUEUED_MAX:
            raise TimeoutError(_NO_ANSWER)
        self._calls.put(call)

    async def run(self, call: Callable[[], T]) -> T:
        """Return the call's result. Raises its error, or an OSError such as TimeoutError."""
        loop = asyncio.get_running_loop()
        done: asyncio.Future[T | Exception] = loop.create_future()
        self.submit(partial(_perform, done, call))
        if self._timeout_s:
            timer = loop.call_later(self._timeout_s, resolve, done, TimeoutError(_NO_ANSWER))
            done.add_done_callback(lambda _: timer.cancel())
        if isinstance(result := await done, Exception):
            raise result
        return result

    def _work(self) -> None:
        while True:
            self._calls.get()()


def _perform(done: asyncio.Future[Any], call: Callable[[], Any]) -> None:
    try:
        result = call()
    except Exception as error:
        result = error
    with suppress(RuntimeError):  # the event loop is closed
        done.get_loop().call_soon_threadsafe(resolve, done, result)


def resolve(done: asyncio.Future[Any], result: object) -> None:
    if not done.done():
        done.set_result(result)
