"""The local cache gives way on a saturated disk."""

import asyncio
import random
from collections.abc import Callable

from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.unit.volume_client.volume_world import World, in_world, page
from volume.disk_state import DiskState, Saturation
from volume.ids import PageNumber
from volume.limits import MIB
from volume_client.local.bypass import BypassRule
from volume_client.local.cache import CacheState, LocalCache


def _changes(is_saturated: Callable[[int, bool], bool], pages_per_s: int) -> list[int]:
    """Return the seconds of an hour at which the decision changes."""
    changes: list[int] = []
    disk = Saturation()
    rule: BypassRule = BypassRule(lambda: disk.observe(now_s, has_queue=is_saturated(now_s, rule.bypasses)))
    for now_s in range(0, 3600, 2):
        rule.sample(now_s * pages_per_s)
        if rule.bypasses != len(changes) % 2:
            changes.append(now_s)
    return changes


def test_only_lasting_saturation_that_slows_reads_bypasses_the_cache() -> None:
    assert _changes(lambda at, _: True, 1000) == [30]
    assert _changes(lambda at, _: at <= 100, 1000) == [30, 700]
    assert _changes(lambda at, _: at % 30 < 16, 1000) == []
    assert _changes(lambda at, _: True, 5) == []
    assert _changes(lambda at, _: True, 200_000) == []


def test_a_cache_that_saturates_its_disk_returns_ever_more_rarely() -> None:
    assert _changes(lambda _, bypasses: not bypasses, 1000) == [30, 630, 662, 1862, 1894]


def test_a_cache_that_may_not_be_bypassed_still_stops_its_fill() -> None:
    rule = BypassRule(lambda: DiskState.OVERLOADED, may_bypass=False)
    for pages_read in range(0, 100_000, 2000):
        rule.sample(pages_read)
    assert rule.is_saturated and not rule.bypasses


def test_a_bypassed_cache_leaves_its_disk_alone_and_returns_without_old_pages() -> None:
    pages = [PageNumber(number) for number in range(1, 41)]

    async def scene(world: World) -> None:
        state = DiskState.OVERLOADED
        disk = SimCacheFiles(random.Random(1), fault_rate=0.0)
        cache = LocalCache(disk, MIB, bypass=BypassRule(lambda: state))
        volume = await world.open("w", cache_bytes=0)
        volume.use(cache)
        await until_checked(cache)
        await volume.durable(volume.commit(dict.fromkeys(pages, page("old")), pages))
        assert cache.should_fill(range(100, 140))
        await asyncio.sleep(3)
        assert disk.pages and not cache.should_fill(range(100, 140))
        for _ in range(160):
            await volume.read(pages)
            await asyncio.sleep(0.2)
        assert cache.is_bypassed and not disk.pages
        used = disk.writes, cache.hits
        await volume.durable(volume.commit(dict.fromkeys(pages, page("new")), pages))
        await volume.read(pages)
        state = DiskState.CLEAR
        await asyncio.sleep(10)
        assert (cache.state, cache.size_bytes, disk.writes, cache.hits) == (CacheState.OK, 0, *used)
        for _ in range(3):
            assert await volume.read(pages) == [page("new")] * 40
            await asyncio.sleep(0.1)
        assert cache.hits > used[1]

    in_world(scene)
