"""The life of an open volume or view: its background tasks, its waits, and the reason why it ended."""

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
    def __init__(self, rng: random.Random, ends_with: type[VolumeError]) -> None:
        self.ended: asyncio.Future[VolumeError] = asyncio.get_running_loop().create_future()
        """Done when the volume or view cannot go on. The result is the reason."""
        self._rng = rng
        self._ends_with = ends_with
        """The error after which another attempt is useless."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._refused: dict[str, VolumeError] = {}
        """The last error of each attempt that is being repeated."""
        self._waiters: dict[asyncio.Future[None], None] = {}
        self.ended.add_done_callback(self._wake_all)

    def _wake_all(self, ended: object) -> None:
        for waiter in self._waiters:
            _wake(waiter, ended)

    @property
    def waits_for(self) -> str:
        """Something that is being tried again, with its last error, as `sixfold status` shows it. Empty if nothing."""
        return next((f"{what}: {error}" for what, error in self._refused.items()), "")

    def end(self, reason: VolumeError) -> None:
        if not self.ended.done():
            events.warning("volume.ended", kind=type(reason).__name__, reason=str(reason))
            self.ended.set_result(reason)

    def check(self) -> None:
        """Raises the reason if the volume or view has ended."""
        if self.ended.done():
            raise self.ended.result().with_traceback(None)

    async def until(self, done: "asyncio.Future[Any]") -> None:
        """Wait until `done` is done. Raises the reason if the volume or view ends first."""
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

    async def persist(self, what: str, attempt: Callable[[], Awaitable[T]]) -> T:
        """Try until `attempt` succeeds. Raises only when the volume or view has ended."""
        delay, longest = _RETRY_S
        try:
            while True:
                self.check()
                try:
                    return await attempt()
                except self._ends_with as error:
                    self.end(error)
                except VolumeError as error:
                    self._refused[what] = error
                    await asyncio.sleep(delay * self._rng.uniform(0.5, 1.0))
                    delay = min(2 * delay, longest)
        finally:
            self._refused.pop(what, None)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Begin a background task. If it raises an error, the volume or view ends."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled() or (error := task.exception()) is None:
            return
        if isinstance(error, self._ends_with):
            self.end(error)
        else:  # without this task, the volume would only seem to work
            events.error("volume.bug", exc_info=error)
            self.end(Internal(f"a background task of the volume: {type(error).__name__}: {error}"))

    async def stop(self) -> None:
        """End the volume or view. Calls that wait raise PeerUnavailable."""
        if not self.ended.done():
            self.ended.set_result(PeerUnavailable("the volume was closed"))
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
