"""A cache from a copy of the deployment is never used, although IDs, epochs and LSNs are the same in both.

The simulation is deterministic, so two worlds are exact copies until their scenes differ.
"""

import asyncio
import random
from dataclasses import replace

import pytest

from control_plane.state.volumes.fork_points import ANY_LSN, ANY_TIME, Bound
from tests.simulation.sim_cache import SimCacheFiles, until_borrowing_is_decided, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import GROUP, VOLUME, World, in_world, page
from volume.limits import MIB
from volume.read_point import UNKNOWN_COMMIT
from volume_client.local.cache import LocalCache
from volume_client.local.index import decode_label
from volume_client.view import ReadSnapshot

PAGES = list(range(1, 41))


def _files(*siblings, encrypted=False):
    files = SimCacheFiles(random.Random(1), fault_rate=0.0, encrypted=encrypted)
    files.on_same_disk = siblings
    return files


async def _use(store, files):
    store.use(cache := LocalCache(files.for_instance(), MIB))
    await until_checked(cache)
    await until_borrowing_is_decided(cache)
    return cache


async def _write(volume, text, pages):
    await volume.durable(lsn := volume.commit(dict.fromkeys(pages, page(text)), keep=pages))
    return Bound(lsn, ANY_TIME)


async def _history(world: World, files, text, delay_s):
    """The copies differ from the second commit on. Return its LSN, which is below that of the saved index."""
    cache = await _use(volume := await world.open("w", cache_bytes=0, alone=False), files)
    await _write(volume, "shared", PAGES)
    await asyncio.sleep(delay_s)
    moment = await _write(volume, text, PAGES[:10] if delay_s else PAGES[10:20])
    await _write(volume, "last", PAGES[-1:])
    await volume.close()
    await cache.close()
    return moment


async def _open(world: World, start, moment):
    if start == "earlier fork":
        await world.forks.fork("main", "fork", moment)
        return await world.open("w2", "fork", cache_bytes=0, alone=False)
    volume = await world.open("w2", cache_bytes=0, alone=False)
    if start != "same LSN":
        await _write(volume, "later", [100])
    if start == "later fork":
        await world.forks.fork("main", "fork")
        return await world.open("w3", "fork", cache_bytes=0, alone=False)
    if start == "reader":
        control = world.control_of("r")[0]
        return await ReadSnapshot.open(control, SimClock(), world.rng, volume.read_point(), "az1", 0)
    return await world.open("w3", cache_bytes=0, alone=False)


@pytest.mark.parametrize("is_borrowed", [False, True])
@pytest.mark.parametrize("start", ["same LSN", "later LSN", "reader", "earlier fork", "later fork"])
def test_only_the_cache_of_this_history_is_used(start, is_borrowed):
    encrypted = start == "reader"
    foreign, own = _files(encrypted=encrypted), _files(encrypted=encrypted)

    async def copy(world):
        await _history(world, foreign, "copy", 0.0)

    async def original(world):
        store = await _open(world, start, await _history(world, own, "original", 0.001))
        assert decode_label(foreign.label) == decode_label(own.label)
        cache = await _use(store, _files(foreign, encrypted=encrypted) if is_borrowed else foreign)
        assert not cache.count(range(1, 41))
        assert await store.read(PAGES[:20]) == [page("original")] * 10 + [page("shared")] * 10

    async def with_both(world):
        store = await _open(world, start, await _history(world, own, "original", 0.001))
        cache = await _use(store, _files(foreign, own, encrypted=encrypted) if is_borrowed else own)
        found = await cache.read(PAGES[:20])
        assert list(found.values()) == [page("original")] * 10 + [page("shared")] * 10

    for scene in copy, original, with_both:
        in_world(scene)


def test_a_cache_in_memory_needs_the_same_proof():
    """The storage nodes were rolled back while the instance's process lived on."""
    cache = LocalCache(_files(), MIB)

    async def scene(world, text, delay_s):
        volume = await world.open("w", cache_bytes=0, alone=False)
        await asyncio.sleep(delay_s)
        await _write(volume, text, PAGES)
        (volume := await world.open("w2", cache_bytes=0, alone=False)).use(cache)
        cache._has_work = asyncio.Event()  # of this world's event loop
        await until_checked(cache)
        assert await volume.read(PAGES) == [page(text)] * 40
        await asyncio.sleep(0.1)
        await volume.close()
        assert cache.size_bytes

    in_world(lambda world: scene(world, "copy", 0.0))
    in_world(lambda world: scene(world, "original", 0.001))


def test_a_cache_stays_warm_when_storage_has_only_images_left():
    async def scene(world):
        cache = await _use(volume := await world.open("w", alone=False), files := _files())
        for turn in range(4):
            await _write(volume, str(turn), PAGES)
            await asyncio.sleep(1)
            for node in map(world.nodes.get, "abcdef"):
                await node.flusher.flush(segment := node.host.segment(VOLUME, GROUP))
                segment.retention.set_window(ANY_LSN)
        await volume.close()
        await cache.close()
        await asyncio.sleep(90)  # until then, a node expects that pins are renewed
        assert {each.kind for each in segment.layers.layers} == {"image"}
        assert (await _use(await world.open("w", alone=False), files)).kept == 40

    in_world(scene)


@pytest.mark.parametrize("is_known", [True, False])
def test_a_writer_that_is_cut_off_keeps_the_pages_up_to_its_last_known_commit(is_known):
    async def scene(world):
        cache = await _use(volume := await world.open("w", cache_bytes=0, alone=False), _files())
        await _write(volume, "first", PAGES)
        frontier = volume._log.frontier
        first = frontier._stamped
        await _write(volume, "second", PAGES[:5])
        assert (
            frontier.stamped_commit()
            == await cache._source.commit_at(replace(volume.read_point(), commit=UNKNOWN_COMMIT))
            != UNKNOWN_COMMIT
        )
        if not is_known:  # as for a commit in the middle of a run of the fast path
            frontier._stamped = first
        world.cut("w", *"abcdef")
        volume.commit({PAGES[-1]: page("lost")})
        await volume.close()
        (await world.open("w2", alone=False)).use(cache)
        await asyncio.sleep(0)
        await until_checked(cache)
        assert cache.kept == (39 if is_known else 34)

    in_world(scene)
