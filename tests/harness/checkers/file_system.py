"""Examine a whole file system for contradictions, as fsck does. It reads the pages and believes nothing.

It shares the codecs with db_instance/files/, but none of its state. It reads every page of the tree.
"""

import stat
from collections import Counter
from collections.abc import Sequence
from itertools import count
from typing import Final

from db_instance.files.body import Body
from db_instance.files.directory import Entry, decode_page
from db_instance.files.free_space import ORPHANS, ROOT, SUPERBLOCK, bitmap_page, used_bits
from db_instance.files.full_groups import FullGroups
from db_instance.files.inode import Inode
from db_instance.files.pages import GROUP_PAGES, PAGE, Pages, Run, get_all, split
from db_instance.files.superblock import is_formatted
from tests.harness.sparse_volume import filler_bits
from volume.errors import VolumeError
from volume.ids import PageNumber
from volume.page import ZERO_PAGE

_PROBLEMS_MAX: Final = 100


def check(pages: Pages, usable: Sequence[Run] = ()) -> list[str]:
    """What is wrong, a sentence each. Raises PagesMissing: read those pages, then call again.

    It may ask for one page after the volume's end: answer with zeros. `usable`: of a sparse volume
    (tests/harness/sparse_volume.py).
    """
    checker = _Checker(pages, usable)
    try:
        if is_formatted(get_all(pages, [SUPERBLOCK])[0]):
            checker.run()
    except VolumeError as error:
        checker.problems.append(str(error))
    return checker.problems[:_PROBLEMS_MAX]


class _Checker:
    """The state of one check: the pages and inodes seen so far, and the problems found."""

    def __init__(self, pages: Pages, usable: Sequence[Run]) -> None:
        self._filler = filler_bits(usable)
        self.problems: list[str] = []
        self._pages = pages
        self._used: dict[int, int] = {}
        """What something uses, as each group's bitmap should have it."""
        self._names = Counter[int]()
        """How many entries lead to each inode."""
        self._inodes: dict[int, Inode] = {}

    def run(self) -> None:
        self._use([Run(SUPERBLOCK, 1)])
        for ino in (ROOT, ORPHANS):
            inode = self._load(ino)
            self._expect(inode.parent == ino, f"the parent of inode {ino} is {inode.parent}")
            self._walk(inode)
        for inode in self._inodes.values():
            self._check_links(inode)
        if self._filler:
            self._check_sparse_bitmaps()
        else:
            self._check_bitmaps()

    def _walk(self, top: Inode) -> None:
        to_do = [top]
        while to_do:
            directory = to_do.pop()
            entries = self._entries(directory)
            get_all(self._pages, [PageNumber(entry.ino) for entry in entries])  # All are read at once.
            for entry in entries:
                self._names[entry.ino] += 1
                seen = entry.ino in self._inodes
                inode = self._inodes[entry.ino] if seen else self._load(entry.ino)
                self._check_entry(directory, entry, inode)
                if inode.is_directory and not seen:
                    to_do.append(inode)

    def _load(self, ino: int) -> Inode:
        (data,) = get_all(self._pages, [PageNumber(ino)])
        inode = self._inodes[ino] = Inode.decode(ino, data)
        self._use([Run(PageNumber(ino), 1)])
        if stat.S_ISREG(inode.mode) or inode.is_directory:
            body = inode.content = Body.load(inode.body.stored, self._pages)
            self._use(body.runs())
            self._check_beyond_the_end(inode)
        return inode

    def _check_beyond_the_end(self, inode: Inode) -> None:
        """Only a regular file may have pages there, and they must be empty."""
        size = inode.body.size
        beyond = [
            PageNumber(page + index)
            for block, (page, length) in inode.body.extents
            for index in range(max(0, -(-size // PAGE) - block), length)
        ]
        wrong = sum(inode.is_directory or data != ZERO_PAGE for data in get_all(self._pages, beyond))
        self._expect(not wrong, f"inode {inode.ino}: {wrong} blocks with content beyond its {size} bytes")

    def _entries(self, directory: Inode) -> list[Entry]:
        runs = [run for _, run in directory.body.extents]
        numbers = [PageNumber(page + index) for page, count in runs for index in range(count)]
        self._expect(
            len(numbers) * PAGE == directory.body.size, f"directory {directory.ino}: pages are missing"
        )
        entries = [entry for data in get_all(self._pages, numbers) for entry in decode_page(data).values()]
        doubled = len(entries) - len({entry.name for entry in entries})
        self._expect(not doubled, f"directory {directory.ino}: {doubled} names are there twice")
        return entries

    def _check_entry(self, directory: Inode, entry: Entry, inode: Inode) -> None:
        where = f"directory {directory.ino}, {entry.name!r}"
        self._expect(stat.S_IFMT(inode.mode) == entry.mode, f"{where}: inode {entry.ino} has another type")
        if directory.ino == ORPHANS:
            self._expect(inode.links == 0, f"{where}: an orphan with {inode.links} links")
        elif inode.is_directory:
            self._expect(inode.parent == directory.ino, f"{where}: its parent is {inode.parent}")

    def _check_links(self, inode: Inode) -> None:
        names = self._names[inode.ino]
        if inode.links == 0:
            self._expect(names == 1, f"orphan {inode.ino} has {names} names")
        elif inode.is_directory:
            self._expect(
                names == (inode.ino not in (ROOT, ORPHANS)), f"directory {inode.ino} has {names} names"
            )
            below = sum(entry.mode == stat.S_IFDIR for entry in self._entries(inode))
            if inode.ino != ORPHANS:
                self._expect(
                    inode.links == 2 + below,
                    f"directory {inode.ino} with {below} directories has {inode.links} links",
                )
        else:
            self._expect(inode.links == names, f"inode {inode.ino}: {inode.links} links, {names} names")

    def _check_bitmaps(self) -> None:
        """Groups are opened in order, so a zero bitmap ends the search."""
        last = max(self._used)
        get_all(self._pages, [bitmap_page(group) for group in range(last + 1)])
        for group in count():
            (data,) = get_all(self._pages, [bitmap_page(group)])
            if group > last and data == ZERO_PAGE:
                return
            self._check_bitmap(group, data)

    def _check_sparse_bitmaps(self) -> None:
        full = FullGroups()
        full.load(self._pages)
        self._expect(self._used.keys() <= {0, *self._filler}, "files have pages in groups that were full")
        bitmaps = get_all(self._pages, [bitmap_page(group) for group in self._filler])
        for (group, filler), data in zip(self._filler.items(), bitmaps, strict=True):
            taken = filler & self._used.get(group, 0) & ~used_bits(group, bytes(PAGE))
            self._expect_none(group, taken, "used twice")
            self._check_bitmap(group, data)
            is_full = used_bits(group, data).bit_count() == GROUP_PAGES
            self._expect(is_full or group not in full, f"group {group} has free pages, and counts as full")

    def _check_bitmap(self, group: int, data: bytes) -> None:
        expected = used_bits(group, bytes(PAGE)) | self._used.get(group, 0) | self._filler.get(group, 0)
        found = used_bits(group, data)
        self._expect_none(group, expected & ~found, "used and free")
        self._expect_none(group, found & ~expected, "used by nothing")

    def _use(self, runs: list[Run]) -> None:
        for run in runs:
            for group, first, length in split(run):
                bits = ((1 << length) - 1) << first
                before = self._used.get(group, 0)
                self._expect_none(group, before & bits, "used twice")
                self._used[group] = before | bits

    def _expect_none(self, group: int, wrong: int, what: str) -> None:
        last = group * GROUP_PAGES + wrong.bit_length() - 1
        self._expect(not wrong, f"{wrong.bit_count()} pages are {what}, the last is {last}")

    def _expect(self, holds: bool, problem: str) -> None:
        if not holds:
            self.problems.append(problem)
