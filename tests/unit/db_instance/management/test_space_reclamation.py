"""Deleting a file frees disk space: the real file system, volume client and storage nodes in virtual time."""

import asyncio
import random
import stat
import struct
from pathlib import Path

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT, tree
from db_instance.management.space_reclamation import empty_free_pages
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from storage_node.layers.coverage import NEWEST
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import VOLUME, World, in_world
from volume.limits import MIB, PIN_S


async def _layer_bytes(world: World) -> int:
    """Return the layer bytes of all copies, once their log is flushed and compaction is done."""
    for node in world.nodes.values():
        for segment in node.host.segments.values():
            await node.flusher.flush(segment)
    await asyncio.sleep(2 * PIN_S)
    segments = [segment for node in world.nodes.values() for segment in node.host.segments.values()]
    return sum(info.size_bytes for segment in segments for info in segment.layers.layers)


def test_the_space_of_a_deleted_file_is_freed_on_all_disks(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        for node in world.nodes.values():
            node.retention.set_window(VOLUME, NEWEST)
        volume = await world.open("w1")
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        emptying = asyncio.create_task(empty_free_pages(volume, files, SimClock()))
        ino = await files.call(files.tree.names.create, ROOT, b"table", stat.S_IFREG | 0o600, 0, 0)
        await files.call(files.tree.write, ino, 0, random.Random(1).randbytes(2 * MIB))
        await files.sync(ino)
        assert await _layer_bytes(world) > 6 * 2 * MIB
        await files.call(files.tree.truncate, ino, 0)
        await files.sync(ino)
        await asyncio.sleep(10)
        assert await _layer_bytes(world) < 6 * MIB / 10
        emptying.cancel()
        await volume.close()

    in_world(scenario)


def test_an_idle_writer_discards_only_the_wal_files_that_it_has_written_and_recycled(tmp_path: Path) -> None:
    size = 16 * 1024

    def content(segment: int) -> bytes:
        return struct.pack("=8xQ", segment * size).ljust(size, b"w")

    async def scenario(world: World) -> None:
        async def add(number: int, written_as: int, suffix: str = "") -> tuple[str, bytes]:
            name = f"{1:08X}{number:016X}{suffix}"
            ino = await files.call(files.tree.names.create, wal, name.encode(), stat.S_IFREG, 0, 0)
            await files.call(files.tree.write, ino, 0, content(written_as))
            return f"data/pg_wal/{name}", content(written_as)

        volume = await world.open("w1")
        files, wal = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES), ROOT
        await files.open(0, 0)
        for folder in (b"data", b"pg_wal"):
            wal = await files.call(files.tree.names.create, wal, folder, stat.S_IFDIR, 0, 0)
        inherited = await add(7, 1)
        await asyncio.sleep(1)
        emptying = asyncio.create_task(empty_free_pages(volume, files, SimClock()))
        await asyncio.sleep(1)
        kept = dict([inherited, await add(5, 5), await add(6, 2, ".partial")])
        recycled, _ = await add(8, 3)
        await files.flush()
        await asyncio.sleep(25)
        emptying.cancel()
        await files.flush()
        again = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        assert {path: await again.read_file(path) for path in kept} == kept
        assert await again.read_file(recycled) == bytes(size)
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize(
    ("folder", "pages_max", "stays"), [(b"pg_wal", 8, 1), (b"pg_wal", 7, 0), (b"base", 8, 0)]
)
def test_only_a_bounded_part_of_an_earlier_writers_wal_is_not_emptied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: bytes, pages_max: int, stays: int
) -> None:
    monkeypatch.setattr(tree, "_UNEMPTIED_PAGES_MAX", pages_max)

    async def scenario(world: World) -> None:
        volume = await world.open("w1")
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        parent = await files.call(files.tree.names.create, ROOT, folder, stat.S_IFDIR, 0, 0)
        ino = await files.call(files.tree.names.create, parent, b"file", stat.S_IFREG, 0, 0)
        await files.call(files.tree.write, ino, 0, b"w" * 8 * 4096)
        await files.flush()
        pages = [page for run in files.tree.runs_in(ino, 0, 8 * 4096) for page in run]

        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        await files.call(files.tree.note_name, ROOT, folder, parent)
        await files.call(files.tree.note_name, parent, b"file", ino)
        await files.call(files.tree.names.unlink, parent, b"file")
        await files.call(files.tree.names.forget, ino)
        await files.flush()
        emptying = asyncio.create_task(empty_free_pages(volume, files, SimClock()))
        await asyncio.sleep(5)
        emptying.cancel()
        assert set(await volume.read(pages)) == {(b"w" if stays else b"\0") * 4096}
        await volume.close()

    in_world(scenario)
