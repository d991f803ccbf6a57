"""An event loop in virtual time: it never waits, but jumps to the next timer. It has one thread and no
sockets.

    run(main())      # like asyncio.run, but a day takes a second

If no callback is ready and no timer is set, the loop raises Deadlock instead of hanging. Tasks and futures
are hashed by their creation number, so that sets of them have the same order in every replay. A task belongs
to the process (process.py) in whose context it was created.
"""

import asyncio
from collections import deque
from collections.abc import Coroutine, Iterable, Sequence
from contextvars import Context
from heapq import heapify, heappop, heappush
from threading import get_ident
from typing import Any, Final, TypeVar

from tests.simulation.process import Process, current_process, is_outside

T = TypeVar("T")
_TURNS_WITHOUT_TIME_MAX: Final = 200_000
_CANCELLED_MAX: Final = 1_000


class Deadlock(AssertionError):
    """All tasks are waiting, and no timer is set."""


class Livelock(AssertionError):
    """Tasks keep running, but virtual time does not advance."""


class _Numbered:
    """A mixin that hashes an object by its creation order instead of its address."""

    _number: int

    def __hash__(self) -> int:
        return self._number


class _Task(_Numbered, asyncio.Task[Any]):
    """A task with a reproducible hash."""


class _Future(_Numbered, asyncio.Future[Any]):
    """A future with a reproducible hash."""


class VirtualLoop(asyncio.BaseEventLoop):
    """The event loop. It dominates a run's CPU time, so it has its own fast handling of callbacks and timers."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.created = 0
        self._thread = get_ident()
        self.paused: list[Process] = []
        """The frozen processes."""
        self.runs = 0
        """Processes that are in a run of a fast path."""
        self.failures: list[str] = []
        """The unhandled exceptions of callbacks, and of tasks that were not awaited."""
        self._ready: deque[asyncio.Handle] = deque()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        """A heap. Timers with the same deadline fire in the order in which they were set."""
        self._timers_set = 0
        self._timers_cancelled = 0
        self._turns = 0
        """The loop iterations since time last advanced."""
        self.set_exception_handler(self._on_failure)
        self.set_task_factory(_make_task)  # type: ignore[arg-type]

    def time(self) -> float:
        return self.now

    def allow_turns(self) -> None:
        """Reset the livelock counter, so that the remaining tasks can finish."""
        self._turns = 0

    def call_soon(self, callback, *args, context: Context | None = None):  # type: ignore[no-untyped-def, override]
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_later(self, delay, callback, *args, context: Context | None = None):  # type: ignore[no-untyped-def, override]
        return self.call_at(self.now + delay, callback, *args, context=context)

    def call_at(self, when, callback, *args, context: Context | None = None):  # type: ignore[no-untyped-def, override]
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._timers_set += 1
        heappush(self._timers, (when, self._timers_set, handle))
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Called by the handle.

        Most timers are timeouts that get cancelled, and they must not fill the heap.
        """
        self._timers_cancelled += 1
        if self._timers_cancelled > _CANCELLED_MAX:
            self._timers = [timer for timer in self._timers if not timer[2].cancelled()]
            heapify(self._timers)
            self._timers_cancelled = 0

    def _run_once(self) -> None:
        """Advance the time if no callback is ready, and then run the ready ones."""
        ready, timers = self._ready, self._timers
        self._turns += 1
        if not ready:
            while timers and timers[0][2]._cancelled:  # type: ignore[attr-defined]
                heappop(timers)
            if not timers:
                raise Deadlock(f"t={self.now:.6f}: nothing is ready and no timer is set")
            if timers[0][0] > self.now:
                self.now = timers[0][0]
                self._turns = 0
        while timers and timers[0][0] <= self.now:
            ready.append(heappop(timers)[2])
        if self._turns > _TURNS_WITHOUT_TIME_MAX:
            raise Livelock(f"t={self.now:.6f}: {self._turns} loop iterations without any time passing")
        for _ in range(len(ready)):
            handle = ready.popleft()
            if not handle._cancelled and (  # type: ignore[attr-defined]
                (type(handle) is asyncio.Handle and not (self.paused or self.runs)) or self._may_run(handle)
            ):
                handle._run()

    def _may_run(self, handle: asyncio.Handle) -> bool:
        """Defer the callbacks of a frozen process, and drop the timers of a dead one.

        A run of a fast path is booked first.
        """
        process = handle._context.get(current_process)  # type: ignore[attr-defined]
        if process is None:
            return True
        if process.paused:
            process.deferred.append(handle)
            return False
        if process.run is not None and not handle._context.get(is_outside):  # type: ignore[attr-defined]
            process.held.append(handle)
            if not process.is_blocked:
                process.end_run()
            return False
        return process.alive or type(handle) is asyncio.Handle

    def on_run_ended(self, held: Sequence[asyncio.Handle]) -> None:
        self.runs -= 1
        self._ready.extendleft(reversed(held))

    def resume(self, process: Process, deferred: Iterable[asyncio.Handle]) -> None:
        """Schedule the deferred callbacks of a process that is no longer frozen."""
        self.paused.remove(process)
        self._ready.extend(deferred)

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        self.created += 1
        future._number = self.created
        return future

    def next_number(self) -> int:
        self.created += 1
        return self.created

    def run_in_executor(self, *_: Any) -> Any:  # type: ignore[override]
        raise AssertionError("threads would make a replay nondeterministic")

    def _write_to_self(self) -> None:
        if get_ident() != self._thread:
            self.failures.append("a thread has called the loop, which makes a replay nondeterministic")

    def _on_failure(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        task = context.get("future")
        where = f" in {task.get_coro().__qualname__}" if isinstance(task, asyncio.Task) else ""
        self.failures.append(f"t={self.now:.6f}: {context['message']}{where}: {error!r}")


def _make_task(
    loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T], context: Context | None = None
) -> asyncio.Task[T]:
    assert isinstance(loop, VirtualLoop)
    task = _Task.__new__(_Task)
    task._number = loop.next_number()
    task.__init__(work, loop=loop, context=context)  # type: ignore[misc]
    process = context.get(current_process) if context is not None else current_process.get()
    if process is not None:
        process.adopt(task)
    return task


def run(main: Coroutine[Any, Any, T], limit_s: float | None = 3600.0) -> T:
    """Run to completion in virtual time. An unhandled exception anywhere fails the run."""
    loop = VirtualLoop()
    asyncio.set_event_loop(loop)
    try:
        result = loop.run_until_complete(_limited(main, limit_s))
        _cancel_all(loop)
        if loop.failures:
            raise AssertionError("; ".join(loop.failures[:3]))
        return result
    finally:
        _cancel_all(loop)
        asyncio.set_event_loop(None)
        loop.close()


async def _limited(main: Coroutine[Any, Any, T], limit_s: float | None) -> T:
    async with asyncio.timeout(limit_s):
        return await main


def _cancel_all(loop: VirtualLoop) -> None:
    """Cancel tasks until none is left.

    A cancelled statement may wait again while SQLite rolls its transaction back.
    """
    loop.allow_turns()
    while tasks := sorted(asyncio.all_tasks(loop), key=hash):
        for process in loop.paused:  # otherwise its tasks could not finish
            loop.call_soon(process.resume, context=Context())
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks, timeout=1.0))
