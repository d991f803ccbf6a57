import asyncio
from itertools import pairwise

import pytest

from runtime.clock import until_tick
from tests.simulation.virtual_loop import run


@pytest.mark.parametrize("every_s", [0.25, 0.5, 1.0])
def test_loops_that_sleep_until_the_next_tick_wake_together(every_s: float) -> None:
    async def woken(after_s: float) -> list[float]:
        await asyncio.sleep(after_s)
        times = []
        for _ in range(20):
            await asyncio.sleep(until_tick(every_s))
            times.append(asyncio.get_running_loop().time())
        return times

    async def main() -> None:
        for times in await asyncio.gather(*map(woken, (0.0, 0.1, 0.7))):
            assert all(round(time / every_s, 6).is_integer() for time in times)
            assert [round((b - a) / every_s) for a, b in pairwise(times)] == [1] * 19

    run(main())
