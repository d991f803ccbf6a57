"""Volumes beyond 8 TiB. Nearly all of their pages are only marked as used."""

import errno
import stat
import struct
from itertools import count

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT, TEMPORARY_FIRST, FileSystem, VolumeTooSmall
from db_instance.files.body import Body, extents_max
from db_instance.files.free_space import SUPERBLOCK, FreeSpace, bitmap_page
from db_instance.files.full_groups import TABLE
from db_instance.files.pages import GROUP_PAGES, PAGE, Run
from db_instance.files.superblock import is_formatted
from tests.harness.checkers.file_system import check
from tests.harness.sparse_volume import filler_pages
from tests.unit.db_instance.files.volume_in_memory import VolumeInMemory, WholeVolume
from volume.errors import CorruptPage, UnknownFormat
from volume.ids import WIDE_FIRST

FILE = stat.S_IFREG | 0o600
DIRECTORY = stat.S_IFDIR | 0o700
TOP = TEMPORARY_FIRST


class SparseFiles:
    """A file system that can use only these runs of pages."""

    def __init__(self, *usable: Run) -> None:
        self.usable = usable
        self.volume = VolumeInMemory()
        self.volume.stored = filler_pages(usable)
        self.restart()
        self.do("format", 0, 0)

    def restart(self) -> None:
        self.volume.in_memory.clear()
        self.files = FileSystem(self.volume, count(1).__next__, lambda: self.volume.lsn, FILE_NAMES)
        self.files.space.size_pages = self.usable[-1].end - 1

    def do(self, operation, *args):
        owner = self.files if hasattr(self.files, operation) else self.files.names
        return self.volume.call(self.files, lambda: getattr(owner, operation)(*args))

    def flush_and_restart(self) -> None:
        for ino in self.files.dirty_inodes():
            self.volume.commit_all(self.files.sync(ino, own=True))
        self.volume.commit_all(self.files.metadata())
        assert check(WholeVolume(self.volume.stored), self.usable) == []
        self.restart()

    def remove(self, parent: int, name: bytes) -> None:
        ino = self.do("lookup", parent, name)
        self.do("unlink", parent, name)
        self.do("forget", ino)


def numbered(blocks: range) -> bytes:
    return b"".join(block.to_bytes(8) * (PAGE // 8) for block in blocks)


def version_of(superblock: bytes) -> int:
    return struct.unpack_from("<I", superblock, 12)[0]


@pytest.mark.parametrize("first", [WIDE_FIRST - 30, 2**32 - 30, 3 * 2**32, TOP - 4000])
def test_names_and_content_survive_on_high_pages(first: int) -> None:
    sparse = SparseFiles(Run(first, 4000))
    outer = sparse.do("create", ROOT, b"outer", DIRECTORY, 0, 0)
    whole = sparse.do("create", outer, b"whole", FILE, 0, 0)
    sparse.do("write", whole, 0, numbered(range(100)))
    sparse.flush_and_restart()
    for name in range(100):
        inner = sparse.do("create", outer, b"%d" % name, DIRECTORY, 0, 0)
    innermost = sparse.do("create", inner, b"innermost", DIRECTORY, 0, 0)
    pieces = sparse.do("create", innermost, b"pieces", FILE, 0, 0)
    for block in range(0, 1400, 2):  # too many extents for the inode's page
        sparse.do("write", pieces, block * PAGE, numbered(range(block, block + 1)))
    sparse.flush_and_restart()

    assert pieces > first + 30
    assert sparse.do("lookup", innermost, b"pieces") == pieces
    assert sparse.do("read", whole, 0, 100 * PAGE) == numbered(range(100))
    assert sparse.do("read", pieces, 1397 * PAGE, 2 * PAGE) == bytes(PAGE) + numbered(range(1398, 1399))
    with pytest.raises(OSError, match="below itself"):
        sparse.do("rename", ROOT, b"outer", innermost, b"loop")
    sparse.remove(innermost, b"pieces")
    sparse.flush_and_restart()


def test_a_full_volume_refuses_content_until_a_file_is_deleted() -> None:
    sparse = SparseFiles(Run(TOP - 2000, 2000))
    ino = sparse.do("create", ROOT, b"large", FILE, 0, 0)
    with pytest.raises(OSError, match="no room") as raised:
        for block in count(0, 50):
            sparse.do("write", ino, block * PAGE, numbered(range(block, block + 50)))
    assert raised.value.errno == errno.ENOSPC
    sparse.flush_and_restart()
    assert block > 0
    assert sparse.do("read", ino, 0, 2**30) == numbered(range(block))
    sparse.remove(ROOT, b"large")
    sparse.flush_and_restart()
    sparse.do("write", sparse.do("create", ROOT, b"next", FILE, 0, 0), 0, numbered(range(50)))
    sparse.flush_and_restart()


def test_the_largest_volume_is_opened_without_its_million_bitmaps() -> None:
    sparse = SparseFiles(Run(TOP - 2000, 2000))
    sparse.flush_and_restart()
    sparse.do("create", ROOT, b"file", FILE, 0, 0)
    space = sparse.files.space
    assert not sparse.volume.call(sparse.files, space.load_more)
    assert len(sparse.volume.in_memory) < TABLE.length + 10
    assert space.use() == (TOP - 1998, TOP - 1999), "the inode and a page of the root directory"


def _space(volume: VolumeInMemory, size_pages: int) -> FreeSpace:
    space = FreeSpace(WholeVolume(volume.stored), lambda: volume.durable)
    space.size_pages = size_pages
    return space


def test_a_group_is_skipped_only_while_it_is_full() -> None:
    volume, group = VolumeInMemory(), 2**19
    volume.stored = filler_pages([Run(group * GROUP_PAGES, 2 * GROUP_PAGES)])
    space = _space(volume, (group + 2) * GROUP_PAGES - 1)
    space.need(GROUP_PAGES)
    taken = space.allocate(GROUP_PAGES - 1, near=group * GROUP_PAGES + 4)
    taken += space.allocate(3, near=group * GROUP_PAGES)
    volume.commit(space.take_bitmaps())
    table_page = TABLE.page + group // PAGE
    assert volume.stored[table_page][:2] == b"\1\0"

    later, freed = _space(volume, space.size_pages), Run(taken[0].page + 7, 5)
    later.load([freed])
    later.free([freed])
    commit = later.take_bitmaps()
    assert commit.keys() >= {bitmap_page(group), table_page}
    volume.commit(commit)

    last = _space(volume, space.size_pages)
    last.need(1)
    assert last.allocate(1) == [Run(freed.page, 1)]


class _FullBelow(WholeVolume):
    """A volume of format 1 whose bitmaps are full, except for the last one."""

    def get(self, page):
        if page % GROUP_PAGES == 3 and page < WIDE_FIRST - GROUP_PAGES:
            return b"\xff" * PAGE
        return super().get(page)


def test_a_volume_gets_format_2_with_its_first_page_beyond_8_tib() -> None:
    stored = {}
    space = FreeSpace(_FullBelow(stored), lambda: 0)
    space.size_pages = WIDE_FIRST + 100
    space.need(1000)
    assert all(run.end <= WIDE_FIRST for run in space.allocate(GROUP_PAGES - 1))
    assert space.take_bitmaps().keys() == {bitmap_page(WIDE_FIRST // GROUP_PAGES - 1)}
    with pytest.raises(VolumeTooSmall):
        space.need(1)

    space.size_pages = WIDE_FIRST + 10_000
    space.need(1)
    assert space.allocate(1) == [Run(TABLE.end, 1)]
    stored.update(space.take_bitmaps())
    assert version_of(stored[SUPERBLOCK]) == 2
    assert is_formatted(stored[SUPERBLOCK])

    later = FreeSpace(WholeVolume(stored), lambda: 0)
    later.size_pages = space.size_pages
    later.need(1)
    assert later.use() == (TABLE.end + 1, TABLE.end)


def test_a_small_volume_keeps_format_1() -> None:
    volume = VolumeInMemory()
    files = FileSystem(volume, lambda: 1, lambda: volume.lsn, FILE_NAMES)
    volume.call(files, lambda: files.names.format(0, 0))
    volume.call(files, lambda: files.names.create(ROOT, b"file", FILE, 0, 0))
    volume.commit_all(files.metadata())
    assert version_of(volume.stored[SUPERBLOCK]) == 1


def test_a_later_format_is_refused() -> None:
    with pytest.raises(UnknownFormat, match="upgrade"):
        is_formatted(struct.pack("<12sI", b"sixfoldfiles", 3).ljust(PAGE, b"\0"))


def test_a_corrupt_table_is_refused() -> None:
    volume = VolumeInMemory()
    volume.stored[TABLE.page] = b"\2" * PAGE
    with pytest.raises(CorruptPage):
        _space(volume, TOP - 1).need(1)


@pytest.mark.long
def test_the_most_extents_fit_into_an_inode_with_high_pages() -> None:
    volume = VolumeInMemory()
    volume.stored = filler_pages([Run(TOP - 2000, 2000)])
    space, body = _space(volume, TOP - 1), Body()
    space.need(1000)
    for block in range(extents_max(space)):
        body.extents.put(block, 2**34 + 2 * block, 1)
    pages = body.store(space)
    assert len(body.stored) <= PAGE - 56
    assert list(Body.load(body.stored, WholeVolume(pages)).extents) == list(body.extents)
