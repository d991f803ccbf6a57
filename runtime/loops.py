"""Control loops, wake-up signals and polling.

Every wait here uses the event loop's time, so it also runs on the simulator's clock.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import AsyncExitStack, nullcontext, suppress
from typing import Any, Final, Literal, NoReturn, TypeVar

from runtime.clock import until_tick
from runtime.logs import get_logger

T = TypeVar("T")

events = get_logger(__name__)

NO_DEADLINE_S: Final = 24 * 3600.0
"""The timeout of a call whose duration something else limits, such as `wait_while`."""


class Signal:
    """A wake-up call. Either one task consumes it with `wait`, or any number of tasks watch it with `until`."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self._is_set = False

    def set(self) -> None:
        self._is_set = True
        self._event.set()

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait for the signal and reset it. Returns False on a timeout.

        A signal that was set since the previous call is not lost: this call then returns at once.
        """
        # Idle loops time out on every tick, and a plain timer is cheaper than `asyncio.timeout`.
        loop = asyncio.get_running_loop()
        timer = None if timeout_s is None else loop.call_later(timeout_s, self._event.set)
        try:
            await self._event.wait()
        finally:
            if timer is not None:
                timer.cancel()
        was_set, self._is_set = self._is_set, False
        self._event.clear()
        return was_set

    async def until(self, condition: Callable[[], object], timeout_s: float | None = None) -> bool:
        """Wait until the condition holds, checking it now and at each signal. Returns False on a timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    self._event.clear()
                    await self._event.wait()
                return True
        return False


class ErrorLog:
    """A reusable context manager that suppresses the expected errors of a repeated step, and logs them as `event`.

    An error is logged once, and again only after a success or another error. Unexpected errors propagate.
    """

    def __init__(
        self,
        event: str,
        *expected: type[Exception],
        level: Literal["info", "warning", "error"] = "warning",
        **fields: str,
    ) -> None:
        self._event, self._expected, self._level, self._fields = event, expected, level, fields
        self.reason = ""
        """Why the latest step failed. Empty if it succeeded."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if error is None:
            self.reason = ""
        elif not isinstance(error, self._expected):
            return False
        elif self.reason != (reason := f"{type(error).__name__}: {error}"):
            self.reason = reason
            getattr(events, self._level)(self._event, **self._fields, reason=reason)
        return True


async def run_loop(
    step: Callable[[], Awaitable[object]],
    interval: float | Callable[[], float | None],
    *,
    wake: Signal | None = None,
    errors: ErrorLog | None = None,
) -> NoReturn:
    """Run `step` now and then repeatedly, until cancelled or until it raises an error that `errors` does not expect.

    A number as `interval` is a period, aligned with `until_tick`. A function is called after each step, and returns
    the exact delay in seconds, or None to wait for `wake` alone. `wake` ends any delay early.
    """
    while True:
        with errors or nullcontext():
            await step()
        delay_s = interval() if callable(interval) else until_tick(interval)
        if wake is not None:
            await wake.wait(delay_s)
        else:
            assert delay_s is not None, "nothing would wake this loop"
            await asyncio.sleep(delay_s)


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancel the tasks, and wait until all have finished. Their errors are ignored."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def start_task(stack: AsyncExitStack, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    """Start a task, which the stack cancels on exit."""
    task = asyncio.create_task(work)
    stack.push_async_callback(cancel_and_wait, task)
    return task


async def until_first_ends(*works: Coroutine[Any, Any, Any]) -> None:
    """Run these concurrently until one of them finishes, then cancel the others. Raises that one's error, if any."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        await cancel_and_wait(*tasks)


async def for_each(items: Collection[T], work: Callable[[T], Awaitable[object]], at_once: int) -> None:
    """Run the work for `at_once` items at a time. The first error cancels the others, and is raised."""
    left = iter(items)

    async def take_turns() -> None:
        for item in left:
            await work(item)

    workers = [asyncio.create_task(take_turns()) for _ in range(min(len(items), at_once))]
    try:
        await asyncio.gather(*workers)
    finally:
        await cancel_and_wait(*workers)


async def until_readable(descriptor: int) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(descriptor)


async def until_writable(descriptor: int) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_writer(descriptor)


async def wait_while(
    work: Awaitable[T], progresses: Callable[[], bool | Awaitable[bool]], stall_s: float, every_s: float = 0.5
) -> T:
    """Await the work. Once `progresses` has been false for `stall_s`, cancel it and raise TimeoutError."""
    now, task = asyncio.get_running_loop().time, asyncio.ensure_future(work)
    progress_s = now()
    try:
        while not (await asyncio.wait([task], timeout=min(every_s, stall_s)))[0]:
            if await holds if isinstance(holds := progresses(), Awaitable) else holds:
                progress_s = now()
            elif now() - progress_s >= stall_s and not task.done():
                raise TimeoutError
        return task.result()
    finally:
        await cancel_and_wait(task)


async def poll_until(
    condition: Callable[[], bool | Awaitable[bool]], every_s: float, timeout_s: float
) -> bool:
    """Check the condition until it holds. Returns False on a timeout, which never interrupts a check."""
    now = asyncio.get_running_loop().time
    deadline_s = now() + timeout_s
    while not (await holds if isinstance(holds := condition(), Awaitable) else holds):
        if now() >= deadline_s:
            return False
        await asyncio.sleep(every_s)
    return True


def poll_until_blocking(condition: Callable[[], bool], every_s: float, timeout_s: float) -> bool:
    """`poll_until` for code without an event loop."""
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline_s:
            return False
        time.sleep(every_s)
    return True
