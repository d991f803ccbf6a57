"""The clock interface and its real implementation. The simulation replaces the clock, and the event loop for timeouts."""

import asyncio
import time
from typing import Final, Protocol

_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""Linux's CLOCK_MONOTONIC stops while the machine is suspended, which would make a lease last too long."""

SKEW_S: Final = 1.0
"""The tolerated skew between the wall clocks of two machines."""


class Clock(Protocol):
    """The source of time for a service."""

    def now(self) -> float:
        """Return the wall-clock time in seconds since 1970. It may jump."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary start. This clock never decreases, and also advances during a suspend."""

    async def sleep(self, seconds: float) -> None: ...


class RealClock:
    """The operating system's clocks."""

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.clock_gettime(_CLOCK)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


LONG_IDLE_TICK_S: Final = 4.0
"""The interval of background loops that expect no work while no instance runs."""


def until_tick(every_s: float) -> float:
    """Return the time until the next multiple of `every_s`.

    Loops that are usually idle sleep for this long. Their timers then coincide, so an idle machine wakes only once.
    """
    rest_s = every_s - asyncio.get_running_loop().time() % every_s
    return rest_s if rest_s > every_s / 10 else rest_s + every_s  # a timer may fire slightly early
