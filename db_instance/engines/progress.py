"""Tracks whether an engine that starts or shuts down makes progress, and what it waits for."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from runtime.loops import wait_while

_SHOWN_AFTER_S: Final = 1.0
"""A shorter wait is normal. In a loop of failing starts, it would hide the last error."""


class EngineProgress:
    """What an engine and its instance's role tell each other during a start or a shutdown.

    `work_done` returns a value that changes whenever the engine reads or writes the volume. CPU time does not count,
    because a process that waits may spin. `warn` reports that a deadline has led to a weaker result.
    """

    def __init__(
        self, work_done: Callable[[], object] = lambda: None, warn: Callable[[str], None] = lambda _: None
    ) -> None:
        self.warn: Final = warn
        self._work_done = work_done
        self._waits: list[tuple[float, Callable[[], str]]] = []

    @property
    def waits_for(self) -> str:
        """What the innermost wait is for; empty unless one has lasted for a while."""
        lasting = (what for since_s, what in reversed(self._waits) if _now_s() - since_s >= _SHOWN_AFTER_S)
        return next((what() for what in lasting), "")

    @contextmanager
    def waiting_for(self, what: str | Callable[[], str]) -> Iterator[None]:
        """Show in the instance's state what the block waits for."""
        self._waits.append(wait := (_now_s(), (lambda: what) if isinstance(what, str) else what))
        try:
            yield
        finally:
            self._waits.remove(wait)

    def new_check(self) -> Callable[[], bool]:
        """Return a function that says whether there was progress since its previous call."""
        last = self._work_done()

        def has_advanced() -> bool:
            nonlocal last
            before, last = last, self._work_done()
            return before != last

        return has_advanced

    async def finishes(self, work: Awaitable[object], stall_s: float) -> bool:
        """Await the work. After `stall_s` without progress, cancel it and return False."""
        with suppress(TimeoutError):
            await wait_while(work, self.new_check(), stall_s)
            return True
        return False


def _now_s() -> float:
    return asyncio.get_running_loop().time()
