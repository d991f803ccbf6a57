"""Waits for a condition by polling it. Tests use these functions instead of sleeps and loops of their own."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any, Final, TypeVar

T = TypeVar("T")

TIMEOUT_S: Final = 200.0
"""Longer than `sixfold up` waits, so that the command can report what is missing."""


class WaitTimeout(AssertionError):
    """A condition did not become true before its deadline."""


def wait_until(
    condition: Callable[[], T],
    what: str | Callable[[], str] = "a condition",
    timeout_s: float = TIMEOUT_S,
    interval_s: float = 0.1,
) -> T:
    """Return the condition's first true result. A callable `what` is called only after a timeout."""
    deadline_s = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline_s:
            raise WaitTimeout(
                f"timed out after {timeout_s:g} s waiting for {what() if callable(what) else what}"
            )
        time.sleep(interval_s)
    return result


def becomes_true(condition: Callable[[], object], timeout_s: float, interval_s: float = 0.1) -> bool:
    """Like `wait_until`, for callers that report a timeout themselves."""
    try:
        wait_until(condition, timeout_s=timeout_s, interval_s=interval_s)
    except WaitTimeout:
        return False
    return True


async def wait_until_async(
    condition: Callable[[], Any], timeout_s: float = TIMEOUT_S, interval_s: float = 0.005
) -> Any:
    """Like `wait_until`, on the event loop's clock. The condition may be async. Raises TimeoutError."""
    async with asyncio.timeout(timeout_s):
        while True:
            result = condition()
            if inspect.iscoroutine(result):
                result = await result
            if result:
                return result
            await asyncio.sleep(interval_s)
