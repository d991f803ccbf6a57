"""The extent map of a file: sorted runs of pages, found by binary search. Pure.

An extent says that `count` blocks from `block` on are stored in `count` pages from `page` on. Extents do not
overlap, and contiguous ones are merged. A block without an extent is a hole, which reads as zeros. A gigabyte that
was written sequentially needs only a few extents.

    offset  size  field
    ------  ----  -----
         0     4  block   of the file, from 0
         4     4  page    of the volume: the lower 32 bits
         8     2  count   at least 1; a bitmap page ends each extent after at most 32767 pages
        10     2  page    the upper bits
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Final, NamedTuple, cast

from db_instance.files.pages import LOW_BITS, Run
from volume.errors import CorruptPage
from volume.ids import PageNumber

_EXTENT: Final = struct.Struct("<IIHH")
EXTENT_BYTES: Final = _EXTENT.size
assert EXTENT_BYTES == 12

BLOCKS_MAX: Final = 1 << 32
"""Block numbers have four bytes: a file has at most 16 TiB."""

NO_PAGE: Final = PageNumber(0)


class Extent(NamedTuple):
    """Consecutive blocks of a file that are stored in consecutive pages."""

    block: int
    page: PageNumber
    length: int


_BLOCK: Final = itemgetter(0)


class Extents:
    """The extents of one file, sorted by block."""

    __slots__ = ("_extents", "changed_from", "total")

    def __init__(self) -> None:
        self._extents: list[Extent] = []
        self.total = 0
        """The number of blocks that have a page."""
        self.changed_from = 0
        """Extents before this index have not changed since the owner last set this to len()."""

    def __len__(self) -> int:
        return len(self._extents)

    def __iter__(self) -> Iterator[tuple[int, Run]]:
        for block, page, count in self._extents:
            yield block, Run(page, count)

    def lend(self) -> list[Extent]:
        """Return the extents, for a fast path that only reads them."""
        return self._extents

    def find(self, block: int) -> tuple[PageNumber, int]:
        """Return the page of a block, and for how many blocks the pages are contiguous. For a hole, return NO_PAGE
        and its length."""
        at = bisect_right(self._extents, block, key=_BLOCK)
        if at:
            first, page, count = self._extents[at - 1]
            if block < first + count:
                return PageNumber(page + block - first), first + count - block
        following = self._extents[at].block if at < len(self._extents) else BLOCKS_MAX
        return NO_PAGE, following - block

    def pages_of(self, blocks: Sequence[int]) -> list[PageNumber]:
        """Return the page of each of the ascending blocks, or NO_PAGE. The blocks of one extent cost one search."""
        pages: list[int] = []
        while (at := len(pages)) < len(blocks):
            page, length = self.find(blocks[at])
            some, shift = blocks[at : bisect_left(blocks, blocks[at] + length, at + 1)], page - blocks[at]
            if not page:
                pages += [NO_PAGE] * len(some)
            elif some[-1] - some[0] < len(some):
                pages += range(page, page + len(some))
            else:
                pages += [block + shift for block in some]
        return cast(list[PageNumber], pages)

    def put(self, block: int, page: PageNumber, count: int) -> None:
        """Map the blocks of a hole to pages."""
        extents, end = self._extents, block + count
        self.total += count
        at = bisect_right(extents, block, key=_BLOCK)
        if at < len(extents):
            assert end <= extents[at].block
            if (end, page + count) == extents[at][:2]:
                count += extents.pop(at).length
        if at:
            first, first_page, before = extents[at - 1]
            assert first + before <= block
            if (first + before, first_page + before) == (block, page):
                at -= 1
                block, page, count = first, first_page, before + count
                del extents[at]
        extents.insert(at, Extent(block, page, count))
        self.changed_from = min(self.changed_from, at)

    def cut(self, block: int, end: int = BLOCKS_MAX) -> list[Run]:
        """Punch a hole from `block` up to `end`, and return the pages that were there."""
        first, last = self._split(block), self._split(end)
        dropped = [Run(page, count) for _, page, count in self._extents[first:last]]
        del self._extents[first:last]
        self.changed_from = min(self.changed_from, first)
        self.total -= sum(run.length for run in dropped)
        return dropped

    def _split(self, block: int) -> int:
        """Split the extent that crosses the start of this block, if any. Return the index of the first extent from
        the block on."""
        at = bisect_left(self._extents, block, key=_BLOCK)
        if at:
            first, page, count = self._extents[at - 1]
            kept = block - first
            if kept < count:
                rest = Extent(block, PageNumber(page + kept), count - kept)
                self._extents[at - 1 : at] = Extent(first, page, kept), rest
                self.changed_from = min(self.changed_from, at - 1)
        return at

    def encode(self, first: int, last: int) -> bytes:
        """Encode the extents with the indices from `first` up to `last`."""
        pack, extents = _EXTENT.pack, self._extents[first:last]
        return b"".join([pack(block, page & LOW_BITS, count, page >> 32) for block, page, count in extents])

    @classmethod
    def decode(cls, data: bytes) -> "Extents":
        extents = cls()
        end = 0
        for block, low, count, high in _EXTENT.iter_unpack(data):
            page = high << 32 | low
            if block < end or not page or not count:
                raise CorruptPage(f"read extents: block {block} in page {page}, {count} long, after {end}")
            end = block + count
            extents.total += count
            extents._extents.append(Extent(block, page, count))
        extents.changed_from = len(extents)
        return extents
