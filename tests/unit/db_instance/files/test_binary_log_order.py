"""MySQL's binary log is never committed ahead of its redo, neither log ahead of ordered writes, and no commit has a part of a page of 16 KiB."""

import stat

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.files import ROOT, FileSystem
from tests.harness.innodb_pages import (
    ALLOCATION,
    INDEX,
    LOB,
    PAGE_BYTES,
    ROLLBACK_SEGMENT,
    UNDO_LOG,
    innodb_page,
)
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume

KIB = 1024


class Data:
    """A data directory with two redo files, a binary log and a table."""

    def __init__(self) -> None:
        self.volume = VolumeInMemory()
        self.files = self.open(self.volume)
        self.do(self.files.names.format, 0, 0)
        folder = self.create(ROOT, b"#innodb_redo", stat.S_IFDIR)
        self.redo = [self.create(folder, name) for name in (b"#ib_redo1", b"#ib_redo2")]
        self.binlog, self.table = self.create(ROOT, b"binlog.000001"), self.create(ROOT, b"t.ibd")
        self.volume.commit_all(self.files.metadata())

    def open(self, pages) -> FileSystem:
        return FileSystem(pages, lambda: 0, lambda: self.volume.lsn, FILE_NAMES)

    def do(self, operation, *arguments):
        return self.volume.call(self.files, lambda: operation(*arguments))

    def create(self, parent: int, name: bytes, kind: int = stat.S_IFREG) -> int:
        ino = self.do(self.files.names.create, parent, name, kind | 0o700, 0, 0)
        self.files.note_name(parent, name, ino)
        return ino

    def append(self, ino: int, size: int) -> None:
        self.do(self.files.write, ino, self.files.attributes(ino).size, b"x" * size)

    def after_crash(self) -> FileSystem:
        return self.open(WholeVolume(self.volume.stored))


_STEPS = st.one_of(
    st.tuples(st.just("transaction"), st.sampled_from([0, 1]), st.sampled_from([512, 20 * KIB, 2500 * KIB])),
    st.tuples(st.sampled_from(["fsync", "flush"])),
    st.tuples(st.just("commit"), st.integers(0, 3)),
)


@settings(max_examples=40)
@given(st.lists(_STEPS, max_size=10))
@example([("transaction", 0, 2500 * KIB), ("flush",)])
@example([("transaction", 0, 512), ("flush",), ("transaction", 1, 512), ("fsync",), ("commit", 0)])
def test_no_commit_has_a_transaction_in_the_binary_log_without_its_redo(steps) -> None:
    data, syncs, redo_needed = Data(), [], []

    def check() -> None:
        files = data.after_crash()
        if transactions := files.attributes(data.binlog).size // 100:
            for ino, size in redo_needed[transactions - 1].items():
                assert files.attributes(ino).size >= size

    data.volume.after_commit = check
    for name, *values in steps:
        if name == "transaction":
            data.append(data.redo[values[0]], values[1])
            redo_needed.append({ino: data.files.attributes(ino).size for ino in data.redo})
            data.append(data.binlog, 100)
            data.files.write_ended(data.binlog)
        elif name != "commit":
            syncs.append(data.files.sync(data.binlog, own=name == "fsync"))
        elif syncs and (pages := (sync := syncs[values[0] % len(syncs)]).take()):
            sync.committed(data.volume.commit(pages))
    for sync in syncs:
        data.volume.commit_all(sync)


def test_one_commit_serves_both_logs_and_a_sync_of_the_redo_waits_for_it() -> None:
    data = Data()
    data.append(data.redo[0], 512)
    data.append(data.binlog, 100)
    assert data.volume.commit_all(data.files.sync(data.binlog, own=True)) == 1
    for ino, size in ((data.redo[0], 512), (data.binlog, 100)):
        data.do(data.files.write, ino, 0, b"y" * size)  # no size changes, so this commit has no metadata
    data.volume.commit_all(data.files.sync(data.binlog, own=True, data_only=True))
    of_redo = data.files.sync(data.redo[0], own=True, data_only=True)
    assert (of_redo.take(), of_redo.lsn) == (None, data.volume.lsn)
    assert data.after_crash().read(data.redo[0], 0, KIB) == b"y" * 512


@pytest.mark.parametrize("log", ["redo", "binlog"])
def test_an_unsynced_index_is_durable_before_its_transaction(log) -> None:
    data = Data()
    ino = data.redo[0] if log == "redo" else data.binlog
    data.append(data.table, 3 * KIB * KIB)
    data.append(ino, 512)

    def check() -> None:
        files = data.after_crash()
        assert not files.attributes(ino).size or files.attributes(data.table).size == 3 * KIB * KIB

    data.volume.after_commit = check
    data.volume.commit_all(data.files.sync(ino, own=True))
    assert data.after_crash().attributes(ino).size == 512


@pytest.mark.parametrize(
    ("number", "is_committed"), [(2, False), (4, True)], ids=["half a page", "compressed page"]
)
def test_the_logs_take_only_whole_pages_along(number, is_committed) -> None:
    data, written = Data(), (bytes(4) + number.to_bytes(4, "big")).ljust(8 * KIB, b"y")
    data.do(data.files.write, data.table, 32 * KIB, written)
    data.volume.commit_all(data.files.sync(data.binlog, own=True))
    assert data.after_crash().read(data.table, 32 * KIB, 8 * KIB) == (written if is_committed else b"")


def _with_rewritten_table() -> Data:
    data = Data()
    data.append(data.table, 32 * KIB)
    data.volume.commit_all(data.files.sync(data.table, own=True))
    data.do(data.files.write, data.table, 0, b"y" * 16 * KIB)
    return data


@pytest.mark.parametrize("by", ["redo", "binlog", "background flush"])
def test_the_fdatasync_of_a_table_is_a_barrier(by) -> None:
    data = _with_rewritten_table()
    assert data.volume.commit_all(data.files.sync(data.table, own=True, data_only=True)) == 0
    assert not data.files.syncs_need_only([data.redo[0], data.binlog])
    data.do(data.files.write, data.table, 0, b"z" * 4 * KIB)  # half a write must not hold the page back
    (ino,) = {"redo": data.redo[:1], "binlog": [data.binlog]}.get(by) or data.files.dirty_inodes()
    is_log = ino != data.table
    assert data.volume.commit_all(data.files.sync(ino, own=is_log, data_only=is_log)) == 1
    assert data.after_crash().read(data.table, 0, 16 * KIB) == b"y" * 16 * KIB


@pytest.mark.parametrize(("size", "data_only"), [(16 * KIB, True), (48 * KIB, True), (32 * KIB, False)])
def test_an_fsync_or_a_new_size_commits_a_table_at_once(size, data_only) -> None:
    data = _with_rewritten_table()
    data.do(data.files.truncate, data.table, size)
    data.volume.commit_all(data.files.sync(data.table, own=True, data_only=data_only))
    files = data.after_crash()
    assert (files.attributes(data.table).size, files.read(data.table, 0, 1)) == (size, b"y")


def test_portions_of_a_large_sync_end_between_pages() -> None:
    data = Data()
    data.append(data.table, 300 * 16 * KIB)
    data.volume.commit_all(data.files.sync(data.table, own=True))
    data.do(data.files.write, data.table, 0, b"y" * 8 * KIB)  # a compressed page shifts all portions
    data.do(data.files.write, data.table, 16 * KIB, b"y" * 299 * 16 * KIB)

    def check() -> None:
        content = data.after_crash().read(data.table, 0, 300 * 16 * KIB)
        assert all(
            content[at] == content[at + 16 * KIB - 1] for at in range(16 * KIB, len(content), 16 * KIB)
        )

    data.volume.after_commit = check
    assert data.volume.commit_all(data.files.sync(data.table, own=True)) > 1


class WithBuiltIndexes(Data):
    """Its table has 200 pages, and the indexes below 5 are built."""

    def __init__(self, name: bytes = b"other.ibd") -> None:
        super().__init__()
        self.table = self.create(ROOT, name)
        for ino, size in ((self.table, 200 * PAGE_BYTES), *((each, PAGE_BYTES) for each in self.redo)):
            self.append(ino, size)
            self.sync(ino)
        self.files.order.indexes.built_below = 5

    def sync(self, ino: int) -> int:
        return self.volume.commit_all(self.files.sync(ino, own=True, data_only=True))

    def write(self, number: int, content: bytes) -> None:
        self.do(self.files.write, self.table, number * PAGE_BYTES, content)

    def survives(self, number: int, content: bytes) -> bool:
        return self.after_crash().read(self.table, number * PAGE_BYTES, len(content)) == content


_WRITES = {
    "a built index": (3, innodb_page(3, INDEX, 4), True),
    "undo": (3, innodb_page(3, UNDO_LOG, 99) + innodb_page(4, ROLLBACK_SEGMENT), True),
    "an unfinished index": (3, innodb_page(3, INDEX, 5) + innodb_page(4, INDEX, 4), False),
    "a LOB": (3, innodb_page(3, INDEX, 4) + innodb_page(4, LOB), False),
    "allocation": (0, innodb_page(0, ALLOCATION), False),
    "compressed": (3, innodb_page(6, INDEX, 4), False),
    "beyond the end": (200, innodb_page(200, INDEX, 4), False),
}


@pytest.mark.parametrize("name", [b"other.ibd", b"undo_001"])
@pytest.mark.parametrize("write", _WRITES)
def test_a_log_overtakes_only_logged_writes(name, write) -> None:
    data, (number, content, is_logged) = WithBuiltIndexes(name), _WRITES[write]
    data.write(number, content)
    assert data.files.syncs_need_only([data.binlog]) is is_logged
    data.append(data.binlog, 100)
    data.sync(data.binlog)
    assert data.survives(number, content) is not is_logged


@pytest.mark.parametrize(("kind", "commits"), [(UNDO_LOG, 0), (ALLOCATION, 1)])
def test_the_fdatasync_of_an_undo_file_commits_its_ordered_writes(kind, commits) -> None:
    data = WithBuiltIndexes(b"undo_001")
    data.write(0, innodb_page(0, kind))
    assert data.sync(data.table) == commits


@pytest.mark.parametrize("meanwhile", ["nothing", "half a write", "an unfinished flush"])
@pytest.mark.parametrize("by", ["redo", "binlog", "background flush"])
def test_a_checkpoint_overtakes_nothing(meanwhile, by) -> None:
    data, content = WithBuiltIndexes(), b"".join(innodb_page(number) for number in range(200))
    data.write(0, content)
    assert data.sync(data.table) == 0
    if meanwhile == "half a write":
        data.write(7, b"z" * 4 * KIB)
    elif meanwhile == "an unfinished flush":
        flush = data.files.sync(data.table, own=False)
        flush.committed(data.volume.commit(flush.take()))
    assert data.files.order.has_logged_writes()
    data.do(data.files.write, data.redo[0], 1536, b"c" * 512)
    data.files.write_ended(data.redo[0])
    states = []
    data.volume.after_commit = lambda: states.append(
        (data.after_crash().read(data.redo[0], 1536, 1) == b"c", data.survives(0, content))
    )
    data.volume.commit_all(
        data.files.sync(data.binlog if by == "binlog" else data.redo[0], own=by != "background flush")
    )
    assert (True, False) not in states
    assert states[-1] == (True, True)


def test_only_an_id_from_innodbs_counter_is_the_newest() -> None:
    data = WithBuiltIndexes()
    for kind, index in ((INDEX, 7), (INDEX, 6), (UNDO_LOG, 8), (LOB, 9), (INDEX, 2**64 - 1)):
        data.write(3, innodb_page(3, kind, index))
    assert data.files.order.indexes.newest == 7
