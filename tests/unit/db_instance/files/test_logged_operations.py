"""PostgreSQL's WAL overtakes the creation, truncation and deletion of its tables' files, and nothing else."""

import random
import stat

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT, FileSystem
from tests.harness.checkers.file_system import check
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume

BLOCK = 8192
ROWS = b"r" * BLOCK


class Data:
    """A data directory with one table and one WAL file, whose first block has its pages."""

    def __init__(self, file_names=FILE_NAMES):
        self.volume = VolumeInMemory()
        self.files = FileSystem(self.volume, lambda: 0, lambda: self.volume.lsn, file_names)
        self.files.space.size_pages = 10_000
        self.files.names.format(0, 0)
        self.base, self.logs = (self.create(ROOT, name, stat.S_IFDIR) for name in (b"base", b"pg_wal"))
        self.table, self.log = self.create(self.base, b"1"), self.create(self.logs, b"0001")
        for ino in self.table, self.log:
            self.files.write(ino, 0, ROWS)
            self.sync(ino)

    def create(self, parent, name, kind=stat.S_IFREG):
        return self.volume.call(self.files, lambda: self.files.create(parent, name, kind | 0o700, 0, 0))

    def drop(self, name):
        self.files.truncate(ino := self.files.names.lookup(self.base, name), 0)
        self.files.names.unlink(self.base, name)
        return ino

    def sync(self, ino, data_only=False):
        return self.volume.commit_all(self.files.sync(ino, own=True, data_only=data_only))

    def commit(self, block=0):
        content = b"%8d" % self.volume.lsn * (BLOCK // 8)
        self.files.write(self.log, block * BLOCK, content)
        self.sync(self.log, data_only=True)
        assert self.after_crash().read(self.log, block * BLOCK, BLOCK) == content

    def after_crash(self):
        stored = WholeVolume(self.volume.stored)
        assert check(stored) == []
        return FileSystem(stored, lambda: 0, lambda: 0, FILE_NAMES)

    def tables(self, files):
        return {name: files.read(ino, 0, 9 * BLOCK) for name, ino, _ in files.names.entries(self.base)}


def test_a_table_that_is_dropped_before_any_other_sync_never_reaches_the_volume():
    data = Data()
    pages = set(data.volume.stored)
    for _ in range(150):
        data.files.write(data.create(data.base, b"2"), 0, ROWS)
        assert data.files.syncs_need_only([data.log])
        data.files.write(data.log, 0, ROWS)
        data.sync(data.log, data_only=True)
        data.files.names.forget(data.drop(b"2"))
    data.sync(ROOT)
    assert set(data.volume.stored) == pages
    assert data.tables(data.after_crash()) == {b"1": ROWS}


@pytest.mark.parametrize(
    "step",
    [
        lambda data: data.sync(data.table, data_only=True),
        lambda data: data.sync(data.log),
        lambda data: data.commit(block=1),
        lambda data: data.create(data.logs, b"0002"),
        lambda data: data.create(data.base, b"pg_filenode.map"),
        lambda data: data.create(data.base, b"5", stat.S_IFDIR),
        lambda data: data.files.names.rename(data.base, b"1", data.base, b"3"),
    ],
    ids=["table", "fsync", "new pages", "new log", "other file", "directory", "rename"],
)
def test_everything_else_takes_the_logged_operations_along(step):
    data = Data()
    ino = data.create(data.base, b"2")
    data.commit()
    assert data.after_crash().names.find(data.base, b"2") is None
    step(data)
    data.create(data.base, b"4")
    data.commit()
    assert data.after_crash().names.find(data.base, b"2") == ino


def test_the_log_of_another_engine_overtakes_no_name():
    data = Data(FILE_NAMES._replace(replays_tables=False))
    ino = data.create(data.base, b"2")
    assert not data.files.syncs_need_only([data.log])
    data.commit()
    assert data.after_crash().names.find(data.base, b"2") == ino


@pytest.mark.parametrize("seed", range(4))
def test_each_commit_of_random_operations_is_consistent_and_each_sync_is_complete(seed, monkeypatch):
    monkeypatch.setattr("db_instance.files.inodes._OPERATIONS_MAX", 3)
    monkeypatch.setattr("db_instance.files.inodes._CHANGED_PAGES_MAX", 4)
    data, rng, orphans = Data(), random.Random(seed), []
    data.volume.after_commit, files = data.after_crash, data.files
    for _ in range(200):
        ino = files.names.find(data.base, name := b"%d" % rng.randrange(3)) or data.create(data.base, name)
        match rng.randrange(8):
            case 0 | 1:
                files.write(ino, rng.randrange(3) * BLOCK, rng.choice([bytes(BLOCK), rng.randbytes(BLOCK)]))
            case 2:
                files.truncate(ino, rng.choice([0, 0, BLOCK]))
            case 3:
                orphans.append(data.drop(name))
            case 4 if orphans:
                files.names.forget(orphans.pop())
            case 5:
                data.commit(rng.randrange(3))
            case _:
                if files.synced_lsn(ino) is None:
                    data.sync(ino)
                stored = WholeVolume(data.volume.states[files.synced_lsn(ino)])
                found = data.tables(FileSystem(stored, lambda: 0, lambda: 0, FILE_NAMES))
                assert found.keys() == data.tables(files).keys() and found[name] == data.tables(files)[name]
