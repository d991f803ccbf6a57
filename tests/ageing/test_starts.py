"""A volume whose writer has started thousands of times costs what a new one costs. Calls and bytes are counted, not time."""

import asyncio
import cProfile
import pstats
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from tests.harness.small_storage import SmallStorage
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from volume.limits import LSN_ALLOCATION_LIMIT, PAGE_SIZE_BYTES
from volume.timeline import Timeline
from volume_client.volume import Volume, VolumeSettings

GROWTH_MAX = 1.2


class _VirtualClock(SimClock):
    def let_pass(self, seconds: float) -> None:
        """Do nothing, because nothing here waits for a lease."""


class AgedVolume(SmallStorage):
    """A volume in virtual time. Its writer keeps the result of closing it, as the writer role does."""

    def __init__(self) -> None:
        super().__init__()
        self.clock, self.closed, self.page = _VirtualClock(), None, b""

    async def open(self) -> Volume:
        control = self._control_of("writer")
        return await Volume.open(control, self.clock, self.rng, VolumeSettings("az1"), self.closed)

    async def commit(self, volume: Volume) -> None:
        self.page = self.rng.randbytes(8).ljust(PAGE_SIZE_BYTES)
        await volume.durable(volume.commit({1: self.page}))


@contextmanager
def _counting(costs: Counter, name: str):
    """Count the calls of functions in all processes, and the bytes that the storage nodes write."""

    def admit(disk: SimDisk, data: bytes, path: str) -> bytes:
        costs[f"{name}: bytes"] += len(data)
        return usual(disk, data, path)

    usual = SimDisk.admit
    with patch.object(SimDisk, "admit", admit), cProfile.Profile() as profile:
        yield
    costs[f"{name}: calls"] += pstats.Stats(profile).total_calls


async def _costs(starts: int, commits_each: int) -> Counter:
    aged, costs = AgedVolume(), Counter()
    await aged.start()
    for _ in range(starts):
        volume = await aged.open()
        for _ in range(commits_each):
            await aged.commit(volume)
            await asyncio.sleep(
                0.001
            )  # nothing else takes virtual time, and the loop would report a livelock
        aged.closed = await volume.close()
    for round in range(4):
        counted = costs if round else Counter()  # the first round finishes earlier work
        await asyncio.sleep(4.3 - aged.clock.monotonic() % 4)  # each round meets the same background work
        with _counting(counted, "start"):
            volume = await aged.open()
        with _counting(counted, "read"):
            assert await volume.read([1]) == [aged.page]
        await aged.commit(volume)
        with _counting(counted, "clone"):
            await aged.forks.fork("main", f"clone{round}")
        aged.closed = await volume.close()
    costs["timeline: bytes"] = len(volume._opened.recovered.timeline.encode())
    await aged.stop()
    return costs


@pytest.mark.parametrize(
    "starts", [60, pytest.param(10_000, marks=[pytest.mark.nightly, pytest.mark.timeout(1800)])]
)
def test_start_read_and_clone_cost_no_more_after_many_starts(starts):
    new, old = run(_costs(1, commits_each=starts), None), run(_costs(starts, commits_each=1), None)
    assert {name: (new[name], cost) for name, cost in old.items() if cost > GROWTH_MAX * new[name]} == {}


def test_no_lookup_scans_the_ranges_of_many_crashes():
    class CountedLsn(int):
        comparisons = 0

        def _compare(name):
            def compare(self, other):
                CountedLsn.comparisons += 1
                return getattr(int, name)(self, other)

            return compare

        __lt__, __le__, __gt__, __ge__ = map(_compare, ("__lt__", "__le__", "__gt__", "__ge__"))

    step = LSN_ALLOCATION_LIMIT + 100
    timeline = Timeline(10_001, tuple((at * step + 100, (at + 1) * step) for at in range(10_000)))
    first, last = CountedLsn(5000 * step + 1), CountedLsn(5000 * step + 100)
    assert timeline.counts(first) and timeline.counts_all(first, last)
    assert timeline.kept(first, last) == [(first, last)] and timeline.skip(last) == 5001 * step
    assert CountedLsn.comparisons < 100
