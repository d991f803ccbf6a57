"""The local cache is sized by its disk, grows with use, and leaves room for others."""

import asyncio
import random

import pytest

from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.unit.volume_client.volume_world import World, in_world, page, soon
from volume.ids import Lsn, PageNumber
from volume.limits import GIB, MIB, PAGE_SIZE_BYTES
from volume_client.local import index
from volume_client.local.cache import FREE_BYTES_MIN, LocalCache
from volume_client.local.size import default_bytes
from volume_client.volume import Volume

PAGES = {PageNumber(number): page(str(number)) for number in range(1, 41)}


@pytest.mark.parametrize(
    ("disk", "memory", "size"), [(10, 64, 4), (63, 64, 8), (64, 64, 16), (4000, 64, 32), (4000, 3, 8)]
)
def test_the_default_size(disk: int, memory: int, size: int) -> None:
    assert default_bytes(disk * GIB, memory * GIB) == size * GIB


async def _open(world: World, *, shares_disk: bool = False) -> tuple[Volume, LocalCache, SimCacheFiles]:
    files = SimCacheFiles(random.Random(1), fault_rate=0.0)
    volume, cache = (
        await world.open("w", cache_bytes=0, alone=False),
        LocalCache(files, 16 * MIB, shares_disk=shares_disk),
    )
    volume.use(cache)
    await until_checked(cache)
    await volume.durable(volume.commit(PAGES, keep=list(PAGES)[10:20]))
    return volume, cache, files


def test_pages_that_were_never_written_do_not_extend_the_files() -> None:
    async def scene(world: World) -> None:
        volume, cache, files = await _open(world)
        await volume.read([PageNumber(4000)])
        await volume.close()
        await cache.close()
        assert max(files.pages) == 20 * PAGE_SIZE_BYTES and len(files.index) < 1000

    in_world(scene)


@pytest.mark.parametrize(("shares_disk", "cached"), [(True, 10), (False, 12)])
def test_a_cache_of_the_default_size_leaves_as_much_space_as_it_takes(shares_disk: bool, cached: int) -> None:
    async def scene(world: World) -> None:
        volume, cache, files = await _open(world, shares_disk=shares_disk)
        files.free = FREE_BYTES_MIN + 9 * PAGE_SIZE_BYTES
        await soon(lambda: bool(files.pages))
        changes = {PageNumber(11): page("rewritten"), PageNumber(30): page("added")}
        await volume.durable(volume.commit(changes, keep=changes))
        volume.runs.cache.close()
        await volume.read([PageNumber(1)])
        assert (cache.count(range(1, 41)), cache.is_nearly_full) == (cached, shares_disk)
        files.free = 100 * GIB
        await soon(lambda: not cache.is_nearly_full, 20.0)

    in_world(scene)


def test_a_large_index_is_saved_in_steps_without_newer_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: World) -> None:
        volume, cache, files = await _open(world)
        await cache._note_commit(cache._source)
        saving = asyncio.create_task(cache._save(stamp := cache._source.stamp()))
        await asyncio.sleep(0)
        cache.forget([PageNumber(20)])
        cache.keep_committed({PageNumber(20): (Lsn(volume.vdl + 1), page("newer"))})
        await saving
        saved, its_stamp = index.CacheIndex.decode(files.index)
        assert (saved.among(PAGES), its_stamp) == (list(range(11, 20)), stamp)

    monkeypatch.setattr(index, "_PART_SLOTS", 4)
    in_world(scene)
