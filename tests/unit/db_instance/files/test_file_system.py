"""The file system's guarantees to programs, one per test."""

import errno
import stat
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT, TEMPORARY_FIRST, Attributes, FileSystem
from tests.harness.checkers.file_system import check
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume
from volume.errors import CorruptPage, UnknownFormat
from volume.ids import PageNumber
from volume.limits import GIB, MIB

PAGE = 4096
FILE = stat.S_IFREG | 0o600
DIRECTORY = stat.S_IFDIR | 0o700


class Machine:
    """A volume with its file system. `restart` reopens the volume."""

    def __init__(self) -> None:
        self.volume = VolumeInMemory()
        self.clock = count(1)
        self.restart()
        self.do("format", 0, 0)

    def restart(self) -> None:
        self.volume.in_memory.clear()
        self.files = FileSystem(self.volume, lambda: next(self.clock), lambda: self.volume.lsn, FILE_NAMES)
        self.files.space.size_pages = 20_000

    def do(self, operation: str, *args: Any, **kwargs: Any) -> Any:
        owner = self.files if hasattr(self.files, operation) else self.files.names
        return self.volume.call(self.files, lambda: getattr(owner, operation)(*args, **kwargs))

    def fsync(self, ino: int, *, data_only: bool = False) -> int:
        return self.volume.commit_all(self.do("sync", ino, own=True, data_only=data_only))

    def flush(self) -> None:
        for ino in self.files.dirty_inodes():
            self.volume.commit_all(self.do("sync", ino, own=False))
        self.volume.commit_all(self.files.metadata())


@pytest.fixture
def machine() -> Iterator[Machine]:
    machine = Machine()
    yield machine
    machine.flush()
    assert check(WholeVolume(machine.volume.stored)) == []


@pytest.mark.parametrize(
    ("why", "expected", "operation"),
    [
        ("a name of 256 bytes", errno.ENAMETOOLONG, ("create", ROOT, b"n" * 256, FILE, 0, 0)),
        ("a name that exists", errno.EEXIST, ("create", ROOT, b"file", FILE, 0, 0)),
        ("a path as a name", errno.EINVAL, ("create", ROOT, b"a/b", FILE, 0, 0)),
        ("a long link", errno.ENAMETOOLONG, ("symlink", ROOT, b"new", b"t" * 5000, 0, 0)),
        ("no such name", errno.ENOENT, ("lookup", ROOT, b"missing")),
        ("a file has no names", errno.ENOTDIR, ("lookup", "file", b"x")),
        ("unlink a directory", errno.EISDIR, ("unlink", ROOT, b"directory")),
        ("rmdir a file", errno.ENOTDIR, ("rmdir", ROOT, b"file")),
        ("rmdir with entries", errno.ENOTEMPTY, ("rmdir", ROOT, b"directory")),
        ("a directory below itself", errno.EINVAL, ("rename", ROOT, b"directory", "inner", b"x")),
        ("a second name for a directory", errno.EPERM, ("link", "directory", ROOT, b"x")),
        ("readlink of a file", errno.EINVAL, ("readlink", "file")),
        ("write a directory", errno.EISDIR, ("write", "directory", 0, b"x")),
        ("write far away", errno.EFBIG, ("write", "file", 1 << 60, b"x")),
        ("truncate to an absurd length", errno.EFBIG, ("truncate", "file", (1 << 63) - 1)),
        ("allocate an absurd length", errno.EFBIG, ("allocate", "file", 1 << 62, 1 << 62, False)),
        ("allocate nothing", errno.EINVAL, ("allocate", "file", 0, 0, False)),
        ("a negative length", errno.EINVAL, ("truncate", "file", -1)),
        ("no data after the end", errno.ENXIO, ("seek", "file", 1 << 60, False)),
        ("to another disk", errno.EXDEV, ("rename", ROOT, b"file", ROOT, b"t3_16384")),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_refusals(machine: Machine, why: str, expected: int, operation: tuple[Any, ...]) -> None:
    inos: dict[Any, int] = {"file": machine.do("create", ROOT, b"file", FILE, 0, 0)}
    inos["directory"] = machine.do("create", ROOT, b"directory", DIRECTORY, 0, 0)
    inos["inner"] = machine.do("create", inos["directory"], b"inner", DIRECTORY, 0, 0)
    name, *args = operation
    with pytest.raises(OSError, match=r"\[Errno") as refused:
        machine.do(name, *(inos.get(each, each) for each in args))
    assert refused.value.errno == expected


@pytest.mark.parametrize("operation", [("link", 5, ROOT, b"4"), ("create", ROOT, b"4", DIRECTORY, 0, 0)])
def test_links_have_a_limit(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, operation: tuple[Any, ...]
) -> None:
    monkeypatch.setattr("db_instance.files.names.LINKS_MAX", 4)
    assert machine.do("create", ROOT, b"file", FILE, 0, 0) == 5
    for name in (b"1", b"2", b"3"):
        machine.do("link", 5, ROOT, name)
    for name in (b"first", b"second"):
        machine.do("create", ROOT, name, DIRECTORY, 0, 0)
    with pytest.raises(OSError, match="links") as refused:
        machine.do(operation[0], *operation[1:])
    assert refused.value.errno == errno.EMLINK


@pytest.mark.parametrize(
    ("operation", "of_file", "of_directory"),
    [
        (("write", "file", 0, b"x"), "mtime ctime", ""),
        (("truncate", "file", 100), "mtime ctime", ""),
        (("set_attributes", "file"), "ctime", ""),
        (("link", "file", "directory", b"second"), "ctime", "mtime ctime"),
        (("unlink", "directory", b"file"), "ctime", "mtime ctime"),
        (("rename", "directory", b"file", "directory", b"new"), "ctime", "mtime ctime"),
        (("create", "directory", b"new", FILE, 0, 0), "", "mtime ctime"),
        (("read", "file", 0, 1), "", ""),
    ],
    ids=lambda value: value[0] if isinstance(value, tuple) else "",
)
def test_which_times_change(
    machine: Machine, operation: tuple[Any, ...], of_file: str, of_directory: str
) -> None:
    directory = machine.do("create", ROOT, b"directory", DIRECTORY, 0, 0)
    inos: dict[Any, int] = {
        "directory": directory,
        "file": machine.do("create", directory, b"file", FILE, 0, 0),
    }

    def changed(before: Attributes, after: Attributes) -> str:
        return " ".join(
            name
            for name in ("atime", "mtime", "ctime")
            if getattr(before, f"{name}_ns") != getattr(after, f"{name}_ns")
        )

    before = {name: machine.do("attributes", ino) for name, ino in inos.items()}
    name, *args = operation
    machine.do(name, *(inos.get(each, each) for each in args))
    after = {name: machine.do("attributes", ino) for name, ino in inos.items()}
    assert changed(before["file"], after["file"]) == of_file
    assert changed(before["directory"], after["directory"]) == of_directory


def test_attributes_survive(machine: Machine) -> None:
    fifo = machine.do("create", ROOT, b"fifo", stat.S_IFIFO | 0o640, 5, 6, 7)
    link = machine.do("symlink", ROOT, b"link", b"some/where", 1, 2)
    machine.do("set_attributes", fifo, mode=0o4755, uid=8, gid=9, atime_ns=-5, mtime_ns=10**18 + 1)
    before = [machine.do("attributes", ino) for ino in (fifo, link)]
    machine.flush()
    machine.restart()
    assert [machine.do("attributes", ino) for ino in (fifo, link)] == before
    assert before[0][1:6] == (stat.S_IFIFO | 0o4755, 1, 8, 9, 7)
    assert machine.do("readlink", link) == b"some/where"


def test_a_sync_of_data_alone_commits_data_alone(machine: Machine) -> None:
    wal = machine.do("create", ROOT, b"wal", FILE, 0, 0)
    machine.do("write", wal, 0, bytes(MIB))
    machine.fsync(wal)
    machine.do("write", wal, 8 * PAGE, b"x" * 2 * PAGE)
    pages = machine.do("sync", wal, own=True, data_only=True).take()
    assert list(pages.values()) == [b"x" * PAGE] * 2


def test_a_small_sync_passes_a_large_one(machine: Machine) -> None:
    large, wal = (machine.do("create", ROOT, name, FILE, 0, 0) for name in (b"large", b"wal"))
    machine.do("write", large, 0, bytes(10 * MIB))
    machine.do("write", wal, 0, bytes(2 * PAGE))
    slow = machine.do("sync", large, own=False)
    slow.committed(machine.volume.commit(slow.take()))
    assert machine.fsync(wal) == 1
    assert machine.volume.commit_all(slow) == 9


def test_a_stream_of_odd_writes_is_flushed_while_it_continues(machine: Machine) -> None:
    log = machine.do("create", ROOT, b"log", FILE, 0, 0)
    for line in range(500):
        machine.do("write", log, line * 999, b"x" * 999)
    machine.flush()
    assert machine.files.dirty_bytes <= 2 * PAGE
    machine.restart()
    found = machine.do("read", log, 0, MIB)
    assert found == b"x" * (500 * 999 // (2 * PAGE) * 2 * PAGE)


def test_temporary_files_never_reach_the_volume(machine: Machine) -> None:
    file = machine.do("create", ROOT, b"t3_16384.1", FILE, 0, 0)
    machine.do("write", file, 5000, b"secret" * 10_000)
    machine.do("truncate", file, 20_000)
    machine.do("write", file, 30_000, b"more")
    machine.fsync(file)
    expected = (bytes(5000) + b"secret" * 2500 + bytes(10_000) + b"more")[:20_000]
    assert machine.do("read", file, 0, 20_000) == expected
    assert min(machine.volume.temporary) == TEMPORARY_FIRST
    assert not any(b"secret" in page for page in machine.volume.stored.values())
    machine.restart()
    assert machine.do("attributes", machine.do("lookup", ROOT, b"t3_16384.1")).size == 0


def test_pages_of_temporary_files_are_used_again(machine: Machine) -> None:
    for number in range(10):
        file = machine.do("create", ROOT, b"t3_%d" % number, FILE, 0, 0)
        machine.do("write", file, 0, bytes(MIB))
        machine.do("unlink", ROOT, b"t3_%d" % number)
        machine.do("forget", file)
    assert len(machine.volume.temporary) == MIB // PAGE


def test_a_removed_file_lives_while_it_is_held(machine: Machine) -> None:
    file = machine.do("create", ROOT, b"held", FILE, 0, 0)
    machine.do("write", file, 0, b"x" * 100_000)
    machine.do("unlink", ROOT, b"held")
    machine.fsync(file)
    machine.do("write", file, 0, b"y")
    assert machine.do("read", file, 0, 2) == b"yx"
    pages_before = machine.volume.stored.copy()
    machine.restart()
    machine.do("delete_orphans")
    machine.flush()
    assert machine.volume.stored != pages_before
    machine.do("create", ROOT, b"other", FILE, 0, 0)
    assert machine.do("lookup", ROOT, b"other") == file, "the first free page is the deleted inode's"


def test_a_directory_with_many_names(machine: Machine) -> None:
    names = [b"%d" % number for number in range(3000)]
    for name in names:
        machine.do("create", ROOT, name, FILE, 0, 0)
    assert machine.files.dirty_bytes > len(names) * PAGE // 2
    sizes = commit_sizes(machine)
    assert machine.files.dirty_bytes == 0
    assert sum(sizes) >= len(names)
    machine.restart()
    assert sorted(entry.name for entry in machine.do("entries", ROOT)) == sorted(names)
    for name in names:
        ino = machine.do("lookup", ROOT, name)
        machine.do("unlink", ROOT, name)
        machine.do("forget", ino)
    sizes += commit_sizes(machine)
    assert max(sizes) <= MIB // PAGE + 100
    assert machine.do("entries", ROOT) == []


def test_a_directory_is_examined_with_few_reads(machine: Machine) -> None:
    for number in range(100):
        machine.do("create", ROOT, b"%d" % number, FILE, 0, 0)
    machine.flush()
    machine.restart()
    machine.volume.reads = 0
    for entry in machine.do("entries", ROOT):
        machine.do("attributes", machine.do("lookup", ROOT, entry.name))
    assert machine.volume.reads <= 3


def commit_sizes(machine: Machine) -> list[int]:
    sizes = []
    names = machine.files.metadata()
    while (pages := names.take()) is not None:
        names.committed(machine.volume.commit(pages))
        sizes.append(len(pages))
    return sizes


def test_a_file_in_many_pieces(machine: Machine) -> None:
    """The file has more extents than an inode holds, so they get pages of their own, which are allocated and
    freed.
    """
    file = machine.do("create", ROOT, b"sparse", FILE, 0, 0)
    blocks = range(0, 2000, 2)
    for block in blocks:
        machine.do("write", file, block * PAGE, b"%d" % block)
    machine.fsync(file)
    machine.restart()
    assert all(machine.do("read", file, block * PAGE, 4).strip(b"\0") == b"%d" % block for block in blocks)
    for block in blocks:
        machine.do("write", file, (block + 1) * PAGE, b"x")
        if block % 500 == 0:
            machine.fsync(file)
    machine.fsync(file)
    assert check(WholeVolume(machine.volume.stored)) == []
    machine.do("truncate", file, PAGE)
    machine.fsync(file)
    assert check(WholeVolume(machine.volume.stored)) == []
    assert machine.do("attributes", file).blocks == PAGE // 512


def test_a_huge_hole_costs_nothing(machine: Machine) -> None:
    file = machine.do("create", ROOT, b"hole", FILE, 0, 0)
    machine.do("allocate", file, 0, 1000 * GIB, False)
    machine.do("write", file, 999 * GIB, b"x")
    assert machine.do("read", file, 500 * GIB, 100) == bytes(100)
    assert machine.do("seek", file, 0, hole=False) == 999 * GIB
    assert machine.do("seek", file, 999 * GIB, hole=True) == 999 * GIB + PAGE
    assert machine.do("attributes", file).blocks == PAGE // 512


@settings(deadline=None)
@given(
    st.sets(st.integers(0, 12)),
    st.sets(st.integers(0, 12)),
    st.integers(0, 14 * PAGE),
    st.integers(1, 13 * PAGE),
)
def test_data_and_holes(stored: set[int], unsaved: set[int], offset: int, size: int) -> None:
    machine = Machine()
    file = machine.do("create", ROOT, b"file", FILE, 0, 0)
    machine.do("truncate", file, size)
    for block in stored:
        machine.do("write", file, block * PAGE, b"s")
    machine.fsync(file)
    for block in unsaved:
        machine.do("write", file, block * PAGE, b"u")
    size = machine.do("attributes", file).size
    for hole in (False, True):
        rest = range(offset, size)
        expected = next((at for at in rest if (at // PAGE in stored | unsaved) != hole), None)
        if expected is None and hole and offset < size:
            expected = size
        assert found_or_none(machine, file, offset, hole) == expected


def found_or_none(machine: Machine, file: int, offset: int, hole: bool) -> int | None:
    try:
        return machine.do("seek", file, offset, hole)
    except OSError as error:
        assert error.errno == errno.ENXIO  # noqa: PT017
        return None


def test_a_small_file_does_not_hold_the_end_of_the_volume(machine: Machine) -> None:
    table = machine.do("create", ROOT, b"table", FILE, 0, 0)
    machine.do("write", table, 0, bytes(range(256)) * (40 * MIB // 256))
    machine.fsync(table)
    small = machine.do("create", ROOT, b"small", FILE, 0, 0)
    machine.do("write", small, 0, b"small")
    machine.fsync(small)
    assert machine.files.space.use().last_page > 10_000
    machine.do("unlink", ROOT, b"table")
    machine.do("forget", table)
    machine.flush()
    assert machine.files.space.use().last_page < 100


def test_rewritten_files_move_away_from_the_end_of_the_volume(machine: Machine) -> None:
    """PostgreSQL renames and rewrites its old WAL files, which would otherwise keep the high-water mark up
    for ever.
    """
    table, wal = (machine.do("create", ROOT, name, FILE, 0, 0) for name in (b"table", b"wal"))
    for ino, size in ((table, 40 * MIB), (wal, 2 * MIB)):
        machine.do("write", ino, 0, b"before" * (size // 6 + 1))
        machine.fsync(ino)
    machine.do("truncate", table, 0)
    machine.fsync(table)
    assert machine.files.space.use().last_page > 10_000
    machine.files.space.find_far_pages()
    for at in range(0, 3 * MIB, 16384):
        machine.do("write", wal, at, b"after" * 3277)
        machine.fsync(wal, data_only=True)
        machine.files.space.find_far_pages()
    assert machine.files.space.use().last_page < 5_000
    assert len(machine.do("_file", machine.files._inodes.inode(wal)).body.extents) < 5
    machine.restart()
    assert machine.do("read", wal, 2 * MIB, 5) == b"after"
    assert check(WholeVolume(machine.volume.stored)) == []


def test_a_sync_waits_for_what_others_have_committed(machine: Machine) -> None:
    """The background flush has sent the content, and the inode was then evicted.

    The content may not be durable yet.
    """
    file = machine.do("create", ROOT, b"file", FILE, 0, 0)
    machine.fsync(file)
    machine.do("write", file, 0, bytes(2 * PAGE))
    machine.flush()
    machine.do("write", file, 0, b"x" * 2 * PAGE)
    machine.volume.commit_all(machine.files.metadata())
    machine.volume.commit_all(machine.do("sync", file, own=False))
    machine.do("forget", file)
    machine.do("lookup", ROOT, b"file")
    sync = machine.do("sync", file, own=True)
    assert sync.take() is None
    assert sync.lsn == machine.volume.lsn


@pytest.mark.parametrize(
    ("page", "data", "error"),
    [
        (2, b"another file system", UnknownFormat),
        (1, b"not an inode", CorruptPage),
        (1, b"6INO" + b"\xff" * 100, CorruptPage),
    ],
)
def test_invalid_requests_are_refused(page: int, data: bytes, error: type[Exception]) -> None:
    machine = Machine()
    machine.flush()
    machine.restart()
    machine.volume.stored[PageNumber(page)] = data.ljust(PAGE, b"\0")
    operation: Callable[[], Any] = (
        machine.files.is_formatted if page == 2 else lambda: machine.files.names.entries(ROOT)
    )
    with pytest.raises(error):
        machine.volume.call(machine.files, operation)
    assert check(WholeVolume(machine.volume.stored)) != []
