"""The simulated clock: the event loop's virtual time, counted from a fixed date.

Each machine has its own. Its wall clock can be changed, but its monotonic clock cannot.
"""

import asyncio
from typing import Final

_START: Final = 1_750_000_000.0


class SimClock:
    """A `Clock` in virtual time."""

    all_set_by = 0.0
    """A test may patch this to shift the wall clocks of all machines."""

    def __init__(self) -> None:
        self._set_by = 0.0

    def jump(self, seconds: float) -> None:
        """Set the wall clock forwards or back."""
        self._set_by += seconds

    def now(self) -> float:
        return _START + self.all_set_by + self._set_by + asyncio.get_running_loop().time()

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
