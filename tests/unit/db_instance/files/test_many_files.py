"""What many small files cost in commits, pages and memory."""

import asyncio
import stat
from collections import Counter

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.files.file_names import Purpose
from db_instance.scratch import MemoryStore
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from tests.harness.waiting import wait_until_async
from tests.simulation.sim_clock import SimClock

BLOCK = 8192
ROWS = b"r" * BLOCK


class Store(MemoryStore):
    """An in-memory volume that counts how often each page is committed."""

    def __init__(self):
        super().__init__()
        self.commits_of = Counter()

    def commit(self, pages, keep=()):
        self.commits_of.update(pages.keys())
        return super().commit(pages)


class Tables:
    """A directory of tables on a new volume."""

    def __init__(self, folder):
        self.store, self.local = Store(), LocalPages(folder)
        self.files = VolumeFiles(self.store, SimClock(), self.local, FILE_NAMES)
        self.tree = self.files.tree

    async def create(self, name, parent=None, mode=stat.S_IFREG):
        ino = await self.files.call(self.tree.names.create, parent or self.base, name, mode | 0o700, 0, 0)
        self.tree.note_name(parent or self.base, name, ino)
        return ino

    async def written(self, count):
        inos = [await self.create(b"%d" % number) for number in range(count)]
        await self.files.flush()
        for ino in inos:
            await self.files.call(self.tree.write, ino, 0, ROWS)
        self.store.commits_of.clear()
        return inos

    def after_crash(self):
        return VolumeFiles(self.store, SimClock(), self.local, FILE_NAMES).tree


@pytest.fixture
async def tables(tmp_path):
    tables = Tables(tmp_path)
    await tables.files.open(0, 0)
    tables.tree.space.size_pages = 10_000
    tables.base = await tables.create(b"base", ROOT, stat.S_IFDIR)
    return tables


async def test_the_first_zeros_of_a_table_take_no_pages_and_are_durable_with_its_name(tables):
    ino = await tables.create(b"16384")
    tables.tree.write(ino, BLOCK, bytes(BLOCK))
    await tables.files.sync(tables.base)
    assert tables.tree.attributes(ino).blocks == 0
    assert tables.after_crash().read(ino, 0, 9 * BLOCK) == bytes(2 * BLOCK)
    tables.tree.write(ino, 0, ROWS)
    tables.tree.write(ino, 2 * BLOCK, bytes(BLOCK))
    await tables.files.sync(ino)
    assert tables.after_crash().read(ino, 0, 9 * BLOCK) == ROWS + bytes(2 * BLOCK)
    assert tables.tree.attributes(ino).blocks == 2 * BLOCK // 512


@pytest.mark.parametrize("before", ["synced", "truncated"])
async def test_zeros_in_an_older_empty_table_are_durable(tables, before):
    ino = await tables.create(b"16384")
    if before == "truncated":
        tables.tree.write(ino, 0, ROWS)
    await tables.files.sync(ino)
    if before == "truncated":
        tables.tree.truncate(ino, 0)
        tables.tree.set_attributes(ino)
    tables.tree.write(ino, 0, bytes(BLOCK))
    await tables.files.sync(ino, data_only=True)
    assert tables.after_crash().read(ino, 0, 9 * BLOCK) == bytes(BLOCK)


async def test_half_a_block_of_zeros_is_not_committed(tables):
    ino = await tables.create(b"16384")
    tables.tree.write(ino, 0, bytes(BLOCK // 2))
    await tables.files.sync_all()
    assert tables.after_crash().attributes(ino).size == 0


async def test_a_flush_commits_each_inode_once(tables):
    inos = await tables.written(150)
    await tables.files.sync_all()
    assert {tables.store.commits_of[ino] for ino in inos} == {1}
    assert [tables.after_crash().attributes(ino) for ino in inos] == [*map(tables.tree.attributes, inos)]


async def test_the_syncs_of_a_checkpoint_share_commits(tables, monkeypatch):
    monkeypatch.setattr("db_instance.volume_io.volume_files.until_tick", lambda _: 3600)
    flushing = asyncio.create_task(tables.files.run())
    inos, first_commit = await tables.written(100), tables.store.vdl
    for ino in inos:
        await asyncio.sleep(0)
        await tables.files.sync(ino)
        assert tables.after_crash().read(ino, 0, BLOCK) == ROWS
    flushing.cancel()
    assert tables.store.vdl - first_commit < 15


async def test_a_forgotten_inode_leaves_the_memory_once_it_is_committed(tables):
    forgotten, used_again = await tables.written(2)
    for ino in (forgotten, used_again):
        tables.tree.names.forget(ino)
    tables.tree.note_name(tables.base, b"1", used_again)
    tables.tree.trim()
    assert tables.tree.inode_in_memory(forgotten) is not None
    await tables.files.sync_all()
    tables.tree.trim()
    assert tables.tree.inode_in_memory(forgotten) is None
    assert tables.tree.purpose_of(used_again) is Purpose.TABLE
    assert tables.tree.read(forgotten, 0, BLOCK) == ROWS


async def test_committed_files_take_little_memory_and_keep_their_state(tables, monkeypatch):
    monkeypatch.setattr("db_instance.files.inodes._OBJECTS_MAX", 10)
    inos = await tables.written(50)
    attributes = [*map(tables.tree.attributes, inos)]
    await tables.files.sync_all()
    tables.tree.write(inos[0], BLOCK, ROWS)
    tables.tree.trim()
    assert sum(map(tables.tree._inodes._inodes.__contains__, inos)) < 10
    assert [*map(tables.tree.attributes, inos[1:])] == attributes[1:]
    assert {tables.tree.purpose_of(ino) for ino in inos} == {Purpose.TABLE}
    assert tables.tree.read(inos[0], 0, 9 * BLOCK) == 2 * ROWS
    tables.tree.trim()
    assert tables.tree.read(inos[1], 0, 9 * BLOCK) == ROWS


async def test_the_sync_of_a_packed_file_waits_for_its_last_commit(tables, monkeypatch):
    monkeypatch.setattr("db_instance.files.inodes._OBJECTS_MAX", 0)
    (ino,) = await tables.written(1)
    await tables.files.flush()
    tables.tree.write(ino, 0, bytes(BLOCK))
    await tables.files.sync(ino, data_only=True)
    tables.tree._inodes._touched.clear()  # so the last commit has no metadata
    tables.tree.trim()
    assert tables.tree.sync(ino, own=True).lsn == tables.store.vdl


async def test_the_background_flush_releases_forgotten_inodes(tables, monkeypatch):
    monkeypatch.setattr("db_instance.volume_io.volume_files.until_tick", lambda _: 0)
    (ino,) = await tables.written(1)
    tables.tree.names.forget(ino)
    flushing = asyncio.create_task(tables.files.run())
    await wait_until_async(lambda: tables.tree.inode_in_memory(ino) is None, 10, interval_s=0)
    flushing.cancel()
    assert tables.after_crash().read(ino, 0, BLOCK) == ROWS
