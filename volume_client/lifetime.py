"""The lifetime of an open volume or read snapshot: its background tasks, its retries, and the error that ended it."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeVar

from runtime.logs import get_logger
from volume.errors import Internal, PeerUnavailable, VolumeError

T = TypeVar("T")
events = get_logger("volume_client.lifetime")

_RETRY_S: Final = (0.02, 0.5)


def _wake(waiter: asyncio.Future[None], _cause: object) -> None:
    if not waiter.done():
        waiter.set_result(None)


class Lifetime:
    """The task scope of an open volume or read snapshot. A fatal error or `stop` ends it, which fails all waits."""

    def __init__(self, rng: random.Random, fatal: type[VolumeError]) -> None:
        self.ended: asyncio.Future[VolumeError] = asyncio.get_running_loop().create_future()
        """Completes when the volume or read snapshot is no longer usable. Its result is the reason."""
        self._rng = rng
        self._fatal = fatal
        """The class of errors that are fatal, and so are not retried."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._retrying: dict[str, VolumeError] = {}
        """The last error of each operation that is being retried."""
        self._waiters: dict[asyncio.Future[None], None] = {}
        self.ended.add_done_callback(self._wake_all)

    def _wake_all(self, ended: object) -> None:
        for waiter in self._waiters:
            _wake(waiter, ended)

    @property
    def waits_for(self) -> str:
        """An operation that is being retried, with its last error, as `sixfold status` shows it. Empty if there is none."""
        return next((f"{what}: {error}" for what, error in self._retrying.items()), "")

    def end(self, reason: VolumeError) -> None:
        if not self.ended.done():
            events.warning("volume.ended", kind=type(reason).__name__, reason=str(reason))
            self.ended.set_result(reason)

    def check(self) -> None:
        """Raise the reason if the lifetime has ended."""
        if self.ended.done():
            raise self.ended.result().with_traceback(None)

    async def until(self, done: "asyncio.Future[Any]") -> None:
        """Wait for the future `done`. Raise the reason if the lifetime ends first."""
        if not done.done() and not self.ended.done():  # `asyncio.wait` would cost more
            waiter = done.get_loop().create_future()
            wake = partial(_wake, waiter)
            done.add_done_callback(wake)
            self._waiters[waiter] = None
            try:
                await waiter
            finally:
                del self._waiters[waiter]
                done.remove_done_callback(wake)
        if not done.done():
            self.check()

    async def retry(self, what: str, attempt: Callable[[], Awaitable[T]]) -> T:
        """Retry `attempt` with jittered back-off until it succeeds. Raise the reason if the lifetime ends first."""
        delay, longest = _RETRY_S
        try:
            while True:
                self.check()
                try:
                    return await attempt()
                except self._fatal as error:
                    self.end(error)
                except VolumeError as error:
                    self._retrying[what] = error
                    await asyncio.sleep(delay * self._rng.uniform(0.5, 1.0))
                    delay = min(2 * delay, longest)
        finally:
            self._retrying.pop(what, None)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a background task. If it raises, the lifetime ends."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled() or (error := task.exception()) is None:
            return
        if isinstance(error, self._fatal):
            self.end(error)
        else:  # without this task, the volume would only appear to work
            events.error("volume.bug", exc_info=error)
            self.end(Internal(f"a background task of the volume: {type(error).__name__}: {error}"))

    async def stop(self) -> None:
        """End the lifetime, and cancel its tasks. Waiting calls raise PeerUnavailable."""
        if not self.ended.done():
            self.ended.set_result(PeerUnavailable("the volume was closed"))
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
