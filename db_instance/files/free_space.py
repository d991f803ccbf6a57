"""Which pages of the volume are free: a bitmap on disk, runs of free pages in memory.

Each group of 32768 pages has one bitmap page, at a fixed position in the group. Bit n of its bytes (the lowest bit
of a byte first) is 1 while page n of the group is used. The bit of the bitmap page itself has another meaning: it
is 0 while all free pages of the group are empty, apart from those that were passed to `leave_unemptied`.

A bitmap page is read when an operation needs its group, to find free pages or to free one. The others are read in
the background. Those of partly used groups stay in memory: 4 KiB for each 128 MiB. For full groups, see
full_groups.py.

Invariants:
- A page has one user at a time. `allocate` sets its bit, and the next commit contains the bitmap.
- The next commit clears the bit of a freed page. Another file can get the page when that commit is durable.
- A page that a file gets is no longer stale, so it is not zeroed.
- No page from TEMPORARY_FIRST on is allocated, however large the volume is.
- A commit that uses a page beyond 8 TiB contains or follows a superblock of format 2.
- `allocate` and `free` never fail. `need` and `load` ensure that beforehand.
"""

import errno
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from db_instance.files.free_runs import ABOVE_ALL_PAGES, FreeRuns
from db_instance.files.full_groups import TABLE, FullGroups
from db_instance.files.pages import (
    GROUP_PAGES,
    PAGE,
    TEMPORARY_FIRST,
    DirtyContent,
    Pages,
    Run,
    VolumeTooSmall,
    get_all,
    joined,
    split,
)
from db_instance.files.stale_pages import StalePages
from db_instance.files.superblock import encode_superblock
from volume.ids import WIDE_FIRST, Lsn, PageNumber

ROOT: Final = PageNumber(1)
SUPERBLOCK: Final = PageNumber(2)
_BITMAP: Final = 3
ORPHANS: Final = PageNumber(4)

_FIXED: Final = {0: 0b11111, TABLE.page // GROUP_PAGES: (1 << TABLE.end % GROUP_PAGES) - 1}
"""The reserved pages, by group. In the first group: page 0 (which does not exist), the root, the superblock, the
bitmap and the orphans. In the first group beyond 8 TiB: all pages up to the end of the table of full groups."""

_FULL: Final = b"\xff" * PAGE
_EMPTY: Final = (1 << _BITMAP).to_bytes(PAGE, "little")

_LOAD_GROUPS: Final = 16
"""How many bitmap pages are read at once when free pages run out."""

_SPARE: Final = 300
"""Free pages in reserve, which commits need for the extents of changed directories."""

_ROOM_TO_MOVE: Final = 4 * _SPARE
"""Files move to lower pages only while at least this many pages stay free."""

_LOOSE: Final = 4
_LOOSE_PAGES: Final = 4096
"""Files move away from the volume's end if the high-water mark exceeds the number of used pages by more than a
quarter plus 16 MiB."""

_FREE_RUN: Final = re.compile("0+")


def bitmap_page(group: int) -> PageNumber:
    return PageNumber(group * GROUP_PAGES + _BITMAP)


def used_bits(group: int, data: bytes) -> int:
    """Return the bitmap of a group as a number. The format's reserved pages always count as used."""
    return int.from_bytes(data, "little") | _FIXED.get(group, 1 << _BITMAP)


def free_runs(group: int, bits: int) -> Iterator[Run]:
    digits = bin(bits | 1 << GROUP_PAGES)[:2:-1]
    for found in _FREE_RUN.finditer(digits):
        yield Run(PageNumber(group * GROUP_PAGES + found.start()), found.end() - found.start())


class PageUsage(NamedTuple):
    """The number of pages that files use, and the highest one."""

    pages: int
    last_page: PageNumber
    """The high-water mark: all pages after this one are free."""


class FreeSpace:
    """The page allocator of a volume."""

    def __init__(self, pages: Pages, durable: Callable[[], Lsn]) -> None:
        self._pages = pages
        self._durable = durable
        self.unsaved = DirtyContent()
        self._size = 0
        self._bits: dict[int, bytes | bytearray] = {}
        """The bitmaps that were read, with all changes since, except for those of `_full`."""
        self._full = FullGroups()
        self._has_new_format = False
        """True once a commit of this instance has contained the superblock of format 2."""
        self._uses: dict[int, PageUsage] = {}
        """A cache for `use`: the partly used groups. It is out of date for those in `_uncounted`."""
        self._uncounted: set[int] = set()
        self._runs = FreeRuns()
        self._free = 0
        """The number of pages in `_runs`."""
        self._stale = StalePages()
        self._unemptied: set[Run] = set()
        """Freed runs that will not become stale."""
        self._unclean: set[int] = set()
        """The groups whose bitmaps say that free pages may be stale."""
        self._far_from = ABOVE_ALL_PAGES
        self._next_group = 0
        self._freed: list[Run] = []
        self._commits_to_free = 0
        """The number of commits that free pages, and whose LSN is not known yet."""
        self._waiting: deque[tuple[Lsn, list[Run]]] = deque()
        self.changed: set[int] = set()
        """Groups whose bitmaps the next commit must contain."""

    @property
    def size_pages(self) -> int:
        """How many pages of the volume files may use. It only grows."""
        return self._size

    @size_pages.setter
    def size_pages(self, pages: int) -> None:
        pages = min(pages, TEMPORARY_FIRST - 1)
        assert pages >= self._size
        before, self._size = self._size, pages
        for group in sorted(group for group in self._bits if group >= (before + 1) // GROUP_PAGES):
            self._add_free(group, PageNumber(before + 1))

    @property
    def is_wide(self) -> bool:
        """True if the volume extends so far beyond 8 TiB that files may get pages there."""
        return self._size >= TABLE.end

    def need(self, pages: int) -> None:
        """Ensure that this many pages are free, besides those reserved for uncommitted content."""
        # At worst, a block needs two pages: one for itself, and one for its extent.
        pages += 2 * self.unsaved.unplaced + _SPARE
        self._reclaim()
        while self._free < pages:
            if self.load_more():
                continue
            if not self._growth_left:
                raise OSError(errno.ENOSPC, "the volume has its largest size, and is full")
            raise VolumeTooSmall(self._size + min(pages - self._free + _BITMAP + 1, self._growth_left))

    def has_room(self, pages: int) -> bool:
        """Return True if this many pages would be free once the volume has its maximum size. Raises PagesMissing."""
        pages += 2 * self.unsaved.unplaced + _SPARE - self._growth_left
        if self._free < pages:
            self._reclaim()
        while self._free < pages:
            if not self.load_more():
                return False
        return True

    @property
    def _growth_left(self) -> int:
        return TEMPORARY_FIRST - 1 - self._size

    def is_loaded_bitmap(self, page: PageNumber) -> bool:
        group, within = divmod(page, GROUP_PAGES)
        return within == _BITMAP and self._is_loaded(group)

    def _is_loaded(self, group: int) -> bool:
        return group in self._bits or group in self._full

    def load_more(self) -> bool:
        """Read the next bitmaps. Return False if all of them are in memory already. Raises PagesMissing."""
        self._load(())
        while self._is_loaded(self._next_group):
            self._next_group = self._full.skip(self._next_group + 1)
        size = self._size if self.is_wide else min(self._size, WIDE_FIRST)
        last = min(self._next_group + _LOAD_GROUPS, (size - _BITMAP) // GROUP_PAGES + 1)
        self._load(range(self._next_group, last))
        return self._next_group < last

    def load(self, runs: Iterable[Run]) -> None:
        """Load the bitmaps that are needed to free these pages. Raises PagesMissing."""
        groups = {group for run in runs for group, _, _ in split(run)}
        if not groups <= self._bits.keys():
            self._load(groups)

    def allocate(self, count: int, near: int = 0) -> list[Run]:
        """Take free pages. A growing file passes the page after its last one as `near`, and gets that page if it is free."""
        self._free -= count
        found = self._runs.take(count, near)
        for run in found:
            self._mark(run, used=True)
        return found

    def free(self, runs: Iterable[Run]) -> None:
        for run in runs:
            self._mark(run, used=False)
            self._freed.append(run)

    def leave_unemptied(self, runs: Iterable[Run]) -> None:
        """Do not zero these runs, which were just freed. They keep their content until another file gets them."""
        self._unemptied.update(runs)

    def take_bitmaps(self) -> dict[PageNumber, bytes]:
        """Return the bitmaps that have changed since the last call, and the pages that depend on them."""
        changed = {}
        for group in self.changed:
            changed[bitmap_page(group)] = self._encode(group)
            self._keep(group, self._bits[group])
        self.changed.clear()
        if self._full.is_loaded:
            changed.update(self._full.take())
            if not self._has_new_format:
                changed[SUPERBLOCK], self._has_new_format = encode_superblock(is_wide=True), True
        return changed

    def take_freed(self) -> list[Run]:
        """Return the pages that were freed since the last call. Pass them to `free_after` with their commit's LSN."""
        freed, self._freed = self._freed, []
        self._commits_to_free += bool(freed)
        return freed

    def free_after(self, lsn: Lsn, freed: list[Run]) -> None:
        self._commits_to_free -= 1
        self._waiting.append((lsn, freed))

    def take_stale(self, count: int) -> list[PageNumber]:
        """Return free pages that still hold content of deleted files.

        Commit them as empty in the same turn of the event loop, because a file may use them later.
        """
        self._reclaim()
        if not (self._stale or self._waiting or self._freed or self._commits_to_free):
            self.changed |= self._unclean
            self._unclean.clear()
        return self._stale.take(count)

    def find_far_pages(self) -> None:
        """Recompute which pages are far: so high that files should move away from them. Load all bitmaps first."""
        self._reclaim()
        pages, last_page = self.use()
        enough = pages + pages // _LOOSE + _LOOSE_PAGES
        self._far_from = enough if last_page > enough else ABOVE_ALL_PAGES

    def is_far(self, page: int) -> bool:
        return page >= self._far_from

    def has_room_to_move(self, pages: int) -> bool:
        """Return True if `allocate` can take this many pages that are not far, without a call of `need`."""
        enough = self._free >= pages + 2 * self.unsaved.unplaced + _ROOM_TO_MOVE
        return enough and not self.is_far(self._runs.first_long_page())

    def use(self) -> PageUsage:
        """Count the pages that files use, in the groups whose bitmaps are in memory."""
        while self._uncounted:
            group = self._uncounted.pop()
            self._uses.pop(group, None)
            if (bits := self._bits.get(group, _EMPTY)) != _EMPTY:
                self._uses[group] = _use_of(group, int.from_bytes(bits, "little"))
        uses = [*self._uses.values(), PageUsage(self._full.count * GROUP_PAGES, self._full.last_page)]
        return PageUsage(sum(use.pages for use in uses), max(use.last_page for use in uses))

    def _keep(self, group: int, bits: bytes | bytearray) -> None:
        """Keep a bitmap that no commit needs. Those of full and of empty groups take no memory of their own."""
        self._uncounted.add(group)
        if bits == _FULL:
            self._bits.pop(group, None)
            self._unclean.discard(group)
            self._full.mark(group, is_full=True)
        else:
            self._bits[group] = _EMPTY if bits == _EMPTY else bits

    def _changeable(self, group: int) -> bytearray:
        """Return the bitmap of a loaded group in mutable form."""
        if not isinstance(bits := self._bits.get(group), bytearray):
            bits = self._bits[group] = bytearray(_FULL if group in self._full else self._bits[group])
            self._full.mark(group, is_full=False)
        return bits

    def _encode(self, group: int) -> bytes:
        bits = self._bits[group]
        if group in self._unclean:
            return bytes(bits)
        return bytes([bits[0] & ~(1 << _BITMAP)]) + bits[1:]

    def _reclaim(self) -> None:
        while self._waiting and self._waiting[0][0] <= self._durable():
            runs = self._waiting.popleft()[1]
            self._stale.add(joined(run for run in runs if run not in self._unemptied))
            self._unemptied.difference_update(runs)
            for run in joined(runs):
                self._free += run.length
                self._runs.add(run)

    def _load(self, groups: Iterable[int]) -> None:
        if self.is_wide and not self._full.is_loaded:
            self._full.load(self._pages)
        wanted = [group for group in groups if not self._is_loaded(group)]
        found = get_all(self._pages, [bitmap_page(group) for group in wanted])
        for group, data in zip(wanted, found, strict=True):
            self._keep(group, used_bits(group, data).to_bytes(PAGE, "little"))
            if group in self._full:
                continue
            free = self._add_free(group, PageNumber(0))
            if data[0] & 1 << _BITMAP:
                self._unclean.add(group)
                self._stale.add(free)

    def _add_free(self, group: int, first: PageNumber) -> list[Run]:
        """Add the free pages of a group from `first` on, up to the volume's end. Return them."""
        found = []
        for page, count in free_runs(group, int.from_bytes(self._bits[group], "little")):
            start, end = max(page, first), min(page + count, self._size + 1)
            if start < end:
                found.append(Run(PageNumber(start), end - start))
                self._free += end - start
                self._runs.add(found[-1])
        return found

    def _mark(self, run: Run, *, used: bool) -> None:
        for group, first, count in split(run):
            bits = self._changeable(group)
            low, high = first >> 3, (first + count + 7) >> 3
            mask = ((1 << count) - 1) << (first & 7)
            before = int.from_bytes(bits[low:high], "little")
            assert before & mask == (0 if used else mask), f"{run} is used twice or freed twice"
            bits[low:high] = (before ^ mask).to_bytes(high - low, "little")
            self.changed.add(group)
            self._uncounted.add(group)
            if used:
                self._stale.remove(group, first, count)
            else:
                self._unclean.add(group)


def _use_of(group: int, bits: int) -> PageUsage:
    if group and bits == _FIXED.get(group):  # only the format's reserved pages
        return PageUsage(0, PageNumber(0))
    return PageUsage(bits.bit_count(), PageNumber(group * GROUP_PAGES + bits.bit_length() - 1))
