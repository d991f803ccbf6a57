"""A fork or a promoted reader uses exactly those cached pages that are its own version, also from a sibling's cache."""

import asyncio
import os
import random
from pathlib import Path

import pytest

from control_plane.state import rules
from control_plane.state.volumes.fork_points import ANY_TIME, Bound
from runtime.encryption.ciphers import Key
from storage_node.layers.layer_map import LayerMap
from tests.simulation.sim_cache import SimCacheFiles, until_borrowing_is_decided, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import World, in_world, page, soon
from volume.ids import Lsn, PageNumber
from volume.limits import MIB, PAGE_SIZE_BYTES
from volume_client.local import borrowing, tracking
from volume_client.local.cache import LocalCache
from volume_client.local.encrypted_files import EncryptedCacheFiles
from volume_client.local.files import CacheDirectory
from volume_client.view import ReadSnapshot
from volume_client.volume import Volume

OLD = {PageNumber(number): page(f"old {number}") for number in range(1, 41)}
NEW = page("new")


def _files(*siblings: SimCacheFiles, encrypted: bool = False) -> SimCacheFiles:
    files = SimCacheFiles(random.Random(1), fault_rate=0.0, encrypted=encrypted)
    files.on_same_disk = siblings
    return files


async def _open(world: World, name: str, cache: LocalCache | None = None) -> Volume:
    volume = await world.open(f"writer of {name}", name, cache_bytes=0, alone=False)
    if cache:
        volume.use(cache)
        await until_checked(cache)
        await until_borrowing_is_decided(cache)
    return volume


async def _filled(world: World, cache: LocalCache) -> Volume:
    volume = await _open(world, "main", cache)
    await volume.durable(volume.commit(OLD, keep=OLD))
    return volume


async def _change(volume: Volume, *pages: int) -> Bound:
    await volume.durable(lsn := volume.commit(dict.fromkeys(pages, NEW)))
    return Bound(lsn, ANY_TIME)


async def _check(cache: LocalCache, *, new: tuple[int, ...] = (), without: tuple[int, ...] = ()) -> None:
    await soon(lambda: not cache._unwritten)
    await asyncio.sleep(0.1)  # simulated time, for the write in flight
    expected = {number: NEW if number in new else OLD[number] for number in OLD if number not in without}
    assert await cache.read(list(OLD)) == expected


def test_a_backtrack_and_its_undoing_keep_the_pages_that_did_not_change() -> None:
    async def scene(world: World) -> None:
        main = await _filled(world, cache := LocalCache(_files(), MIB))
        moment = await _change(main, 1)
        await _change(main, 2)
        await world.forks.fork("main", "back", moment)
        await main.close()
        back = await _open(world, "back", cache)
        await _check(cache, new=(1,), without=(2,))
        assert (cache.kept, await back.read([PageNumber(2)])) == (39, [OLD[PageNumber(2)]])
        await _change(back, 3)  # it is logged against the source's version
        await back.close()
        assert await (await _open(world, "back")).read([PageNumber(3)]) == [NEW]
        await world.forks.fork("main", "forward")
        await _open(world, "forward", cache)
        await _check(cache, new=(1,), without=(2, 3))

    in_world(scene)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_an_older_cache_drops_the_changes_of_each_volume_in_between(is_deleted: bool) -> None:
    async def scene(world: World) -> None:
        await (await _filled(world, cache := LocalCache(_files(), MIB))).close()
        await _change(await _open(world, "main"), 1)
        await world.forks.fork("main", "child")
        await _change(await _open(world, "child"), 2)
        await world.forks.fork("child", "snapshot")
        await world.forks.fork("snapshot", "clone")
        await _change(await _open(world, "clone"), 3)
        if is_deleted:
            await world.metadata.change(rules.delete_volume, "child")
        await _open(world, "clone", cache)
        await _check(cache, without=tuple(OLD) if is_deleted else (1, 2, 3))

    in_world(scene)


@pytest.mark.parametrize("encrypted", [False, True])
def test_a_clone_reads_the_cache_of_its_running_source(
    monkeypatch: pytest.MonkeyPatch, encrypted: bool
) -> None:
    async def scene(world: World) -> None:
        theirs = _files(encrypted=encrypted)
        main = await _filled(world, LocalCache(theirs.for_instance(), MIB))
        await soon(lambda: bool(theirs.index), 20.0)
        await main.durable(
            main.commit({PageNumber(1): bytes(PAGE_SIZE_BYTES)})
        )  # the old page stays in the file
        await world.forks.fork("main", "clone")
        cache = LocalCache(_files(_files(), theirs, encrypted=encrypted).for_instance(), 2 * MIB)
        (clone := await _open(world, "clone")).use(cache)
        world.cut("writer of clone", *"def")  # so the clone's commits stay in flight
        clone.commit({PageNumber(2): NEW})
        await until_checked(cache)
        await until_borrowing_is_decided(cache)
        clone.commit({PageNumber(3): NEW})
        await _change(main, 20)
        await _check(cache, without=(1, 2, 3, 20))
        assert (cache.borrowed, clone.traffic()[0]) == (36, 0)
        await soon(lambda: not cache._sibling.index.count)
        await _check(cache, without=(1, 2, 3, 20))

    monkeypatch.setattr(borrowing, "_BORROW_S", 2.0)
    in_world(scene)


def test_scattered_pages_of_a_sibling_are_verified_and_admitted() -> None:
    async def scene(world: World) -> None:
        await (await _filled(world, first := LocalCache(theirs := _files(), MIB))).close()
        await first.close()
        volume = await _open(world, "main", cache := LocalCache(_files(theirs), MIB))
        theirs.pages[PAGE_SIZE_BYTES] = NEW
        volume.commit({PageNumber(3): NEW})
        odd = list(OLD)[::2]
        assert list(cache._sibling.scattered_now(odd)) == odd[2:]
        assert await cache.read(odd) == {number: OLD[number] for number in odd[2:]}
        assert (cache.borrowed, cache.size_bytes) == (18, 18 * PAGE_SIZE_BYTES)

    in_world(scene)


def test_a_failing_sibling_costs_only_its_pages() -> None:
    async def scene(world: World) -> None:
        await (await _filled(world, first := LocalCache(theirs := _files(), MIB))).close()
        await first.close()
        volume = await _open(world, "main", cache := LocalCache(_files(theirs), MIB))
        assert cache.count(range(1, 41)) == 40
        theirs.fails = True
        assert await volume.read(list(OLD)) == list(OLD.values())
        assert (cache.borrowed, cache.misses, cache.problem) == (0, 40, "")

    in_world(scene)


@pytest.mark.parametrize("has_memory", [True, False])
def test_a_promoted_reader_needs_only_the_log_since_it_last_asked(
    monkeypatch: pytest.MonkeyPatch, has_memory: bool
) -> None:
    async def scene(world: World) -> None:
        await (await _filled(world, cache := LocalCache(_files(), MIB))).close()
        writer = await _open(world, "main")
        view = await ReadSnapshot.open(
            world.control_of("r")[0], SimClock(), world.rng, writer.read_point(), "az1", 0
        )
        view.use(cache)
        await until_checked(cache)
        tracked: Lsn = (await _change(writer, 1, 30)).lsn
        await cache.track_changes(writer.read_point())
        await _check(cache)
        await _change(writer, 2)
        monkeypatch.setattr(LayerMap, "log_start", tracked)
        await view.close()
        await _open(world, "main", cache)
        await _check(cache, without=(1, 2, 30) if has_memory else tuple(OLD))

    monkeypatch.setattr(tracking, "_CHUNK_PAGES", 16)
    monkeypatch.setattr(tracking, "_CHUNKS_MAX", 3 if has_memory else 1)
    in_world(scene)


async def test_siblings_on_a_real_disk(tmp_path: Path) -> None:
    key, caches = Key.random(), {}
    for name in ("db1", "db2", "open to all", "other key"):
        (tmp_path / name).mkdir()
        files = caches[name] = EncryptedCacheFiles(
            CacheDirectory(tmp_path / name / "cache"), Key.random() if name == "other key" else key
        )
        await files.open()
        await files.write([(MIB, NEW)])
        await files.save_index([b"index"], name.encode())
    (tmp_path / "open to all" / "cache").chmod(0o777)
    (tmp_path / "cluster.json").touch()
    sibling, foreign = await caches["db1"].siblings()
    assert (sibling.label, await sibling.open(), await foreign.open()) == (b"db2", b"index", b"")
    assert await sibling.read(MIB, PAGE_SIZE_BYTES) == NEW
    (fd, slot_bytes, decrypt), slot = sibling.lent, MIB // PAGE_SIZE_BYTES
    assert decrypt(os.pread(fd, slot_bytes, slot * slot_bytes), slot) == NEW
    await caches["db2"].erase()
    assert await sibling.read(MIB, PAGE_SIZE_BYTES) == sibling.read_now(MIB, PAGE_SIZE_BYTES) == b""
    assert len(await caches["db1"].siblings()) == 1
