"""The local cache gives way on a saturated disk, and changes still travel as differences."""

import asyncio
import random
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.files.file_names import Purpose
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import World, in_world, page
from volume.disk_state import DiskState, Saturation
from volume.ids import PageNumber
from volume.limits import MIB
from volume_client.local.bypass import BypassRule
from volume_client.local.cache import CacheState, LocalCache

BLOCK = FILE_NAMES.block_bytes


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


@pytest.mark.parametrize("reads_hang", [False, True])
def test_the_flush_reads_old_versions_and_no_sync_waits_for_them(tmp_path: Path, reads_hang: bool) -> None:
    names = FILE_NAMES._replace(purpose=lambda _, name: Purpose[name.decode()])
    content = bytearray(random.Random(1).randbytes(60 * BLOCK))

    async def scene(world: World) -> None:
        files = VolumeFiles(await world.open("w"), SimClock(), LocalPages(tmp_path), names)
        await files.open(0, 0)
        table = await files.call(files.tree.names.create, ROOT, b"TABLE", stat.S_IFREG | 0o600, 0, 0)
        await files.call(files.tree.write, table, 0, bytes(content))
        await files.flush()

        volume, rule = await world.open("next", alone=False), BypassRule(lambda: DiskState.OVERLOADED)
        rule.bypasses = True
        volume.use(LocalCache(SimCacheFiles(world.rng, fault_rate=0.0), MIB, bypass=rule))
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), names)
        await files.open(0, 0)
        await files.call(files.tree.attributes, table)
        files.tree.note_name(ROOT, b"TABLE", table)
        for at in range(0, len(content), 2 * BLOCK):
            content[at] ^= 1
            await files.call(files.tree.write, table, at, bytes(content[at : at + BLOCK]))
        unanswered: list[object] = []
        if reads_hang:
            volume.runs._begin_fetch = lambda *read: unanswered.append(read)
        before = volume.traffic()[2]
        flushing = asyncio.create_task(files.run())
        await asyncio.sleep(3)
        counted = {each.name: each.samples[0].value for each in volume.status.metrics() if each.samples}
        logged = counted["sixfold_table_pages_logged"], counted["sixfold_table_pages_logged_whole"]
        assert (logged, len(unanswered)) == (((60, 60), 8) if reads_hang else ((30, 0), 0))
        assert reads_hang or volume.traffic()[2] - before < 2 * BLOCK
        await files.call(files.tree.write, table, BLOCK, bytes(content[BLOCK : 2 * BLOCK]))
        await files.sync(table)
        flushing.cancel()

        files = VolumeFiles(await world.open("last", alone=False), SimClock(), LocalPages(tmp_path), names)
        assert await files.read_file("TABLE") == content

    in_world(scene)
