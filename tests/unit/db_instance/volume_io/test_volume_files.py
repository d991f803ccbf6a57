"""Files on a volume: when they are durable."""

import asyncio
import stat
from pathlib import Path

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.overlay.store import LocalOverlay
from db_instance.volume_io import volume_files
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.db_instance.snapshot_in_memory import ViewInMemory
from tests.unit.volume_client.volume_world import World, in_world, page
from volume.errors import StaleEpoch
from volume.ids import Lsn
from volume_client.local.cache import LocalCache
from volume_client.versions import Versions
from volume_client.view import ReadSnapshot


class EmptyView(ViewInMemory):
    """A read snapshot without pages."""

    size_pages = 0


class Store(LocalOverlay):
    """A local overlay that records the waits for durability."""

    awaited = Lsn(0)

    async def durable(self, lsn: Lsn) -> None:
        self.awaited = max(self.awaited, lsn)


async def test_a_flush_waits_for_what_the_background_has_committed_a_moment_ago(tmp_path: Path) -> None:
    store = Store(EmptyView(), tmp_path)
    files = VolumeFiles(store, SimClock(), LocalPages(tmp_path), FILE_NAMES)
    await files.open(0, 0)
    await files.call(files.tree.names.create, ROOT, b"file", stat.S_IFREG | 0o600, 0, 0)
    await files._commit_all(own=False)
    committed = store.vdl
    await files.flush()
    assert store.awaited >= committed
    store.close()


@pytest.mark.parametrize("is_cached", [False, True])
@pytest.mark.parametrize("is_committed", [False, True])
def test_a_read_that_waits_sees_a_write_that_overtakes_it(
    tmp_path: Path, is_committed: bool, is_cached: bool
) -> None:
    old, new = page("old"), page("new")

    async def scene(world: World) -> None:
        volume = await world.open("w")
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        ino = await files.call(files.tree.names.create, ROOT, b"file", stat.S_IFREG | 0o600, 0, 0)
        await files.call(files.tree.write, ino, 0, 4 * old)
        await files.flush()
        view = await ReadSnapshot.open(
            world.control_of("r")[0], SimClock(), world.rng, volume.read_point(), "az1", 1 << 20
        )
        local = LocalCache(SimCacheFiles(world.rng, fault_rate=0.0), 1 << 26)
        view.use(local)
        await until_checked(local)
        layer = LocalOverlay(view, tmp_path)
        files = VolumeFiles(layer, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        await files.call(files.tree.read, ino, 0, 1)
        (run,) = files.tree.runs_of(ino, 0, 4 * len(old))
        if is_cached:
            local.keep(run[1:], Versions([1] * 3, 3 * old), ())
            await asyncio.sleep(1)
            assert local.has(run)
        found = asyncio.Queue[object]()
        files.begin_read(
            ino, 0, 4 * len(old), lambda data: found.put_nowait(data and b"".join(data)), keep=True
        )
        files.tree.write(ino, 0, 2 * new)
        if is_committed:
            assert files.commit_small(files.tree.sync(ino, own=True))
        assert await found.get() in (None, 2 * new + 2 * old)
        assert (
            await files.read(ino, 0, 4 * len(old))
            == b"".join(files.read_now(ino, 0, 4 * len(old)))
            == 2 * new + 2 * old
        )
        layer.close()

    in_world(scene)


def test_no_sync_or_read_succeeds_after_a_refused_commit_has_taken_its_data(tmp_path: Path) -> None:
    async def scene(world: World) -> None:
        volume = await world.open("old")
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        ino = await files.call(files.tree.names.create, ROOT, b"file", stat.S_IFREG | 0o600, 0, 0)
        await files.call(files.tree.write, ino, 0, 2 * page("old"))
        await files.sync(ino)
        await files.call(files.tree.write, ino, 0, 2 * page("never committed"))
        await world.open("new")
        await volume.fenced
        with pytest.raises(StaleEpoch):
            await files.sync(ino)
        with pytest.raises(StaleEpoch):
            await files.sync(ino)
        with pytest.raises(StaleEpoch):  # as the mount syncs
            files.commit_small(files.tree.sync(ino, own=True))
        assert files.read_now(ino, 0, 1) is None
        with pytest.raises(StaleEpoch):
            await files.read(ino, 0, 1)

    in_world(scene)


@pytest.mark.parametrize("cause", ["sync", "age", "amount", "growth"])
def test_a_block_that_is_written_again_before_its_sync_is_sent_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    async def scene(world: World) -> None:
        volume = await world.open("w")
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        ino = await files.call(files.tree.names.create, ROOT, b"base", stat.S_IFREG | 0o600, 0, 0)
        files.tree.note_name(ROOT, b"base", ino)
        await files.call(files.tree.write, ino, 0, 2 * page("old"))
        flushing = asyncio.create_task(files.run())
        await asyncio.sleep(3)
        before, (run,) = volume.last_lsn, files.tree.runs_in(ino, 0, 1)
        for text in "abc":
            files.tree.write(ino, 0, 2 * page(text))
            await asyncio.sleep(1.5)
        assert volume.last_lsn == before
        if cause == "sync":
            await files.sync(ino)
        elif cause == "amount":
            monkeypatch.setattr(volume_files, "_HELD_BYTES_MAX", 8192)
        elif cause == "growth":
            await files.call(files.tree.write, ino, 8192, 2 * page("more"))
        await asyncio.sleep(7 if cause == "age" else 1.5)
        assert volume.get(run.start) == page("c")
        flushing.cancel()

    in_world(scene)
