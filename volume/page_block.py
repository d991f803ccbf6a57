"""A block is up to four adjacent pages, compressed together. Image layers store blocks, and nodes send them unchanged.

    offset  size  meaning
    ------  ----  ----------------------------------------------------------------------------
         0     4  the block's first page: 1, 5, 9 and so on
         4     1  how many of its pages are empty
         5    32  for each of the four pages, the LSN of its last change; 0 if the block lacks it
        37     n  the pages that the block has, one after the other, packed with lz4

Integers are little-endian. Larger blocks would gain little for scans, and cost much more for reads by key.
"""

import struct
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import lz4.block

from volume.errors import CorruptPage
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE

BLOCK_PAGES: Final = 4
_HEAD: Final = struct.Struct(f"<IB{BLOCK_PAGES}Q")

OFFSETS_BY_MASK: Final = tuple(
    tuple(place for place in range(BLOCK_PAGES) if mask >> place & 1) for mask in range(1 << BLOCK_PAGES)
)
"""Indexed by mask, which has a bit for each page of a block: the offsets of those pages from the block's first page."""

PageVersion = tuple[Lsn, bytes]
"""The LSN of a page's last change, and its content."""


class BlockHeader(NamedTuple):
    """The decoded header of a block. The module's docstring describes the fields."""

    first: PageNumber
    emptied: int
    lsns: list[Lsn]

    @property
    def mask(self) -> int:
        return sum(1 << place for place, lsn in enumerate(self.lsns) if lsn)


def block_header(block: bytes) -> BlockHeader:
    first, emptied, *lsns = _HEAD.unpack_from(block)
    return BlockHeader(first, emptied, lsns)


def block_of(page: PageNumber) -> PageNumber:
    """Return the first page of the block that contains `page`."""
    return PageNumber(page - (page - 1) % BLOCK_PAGES)


def masks_of(pages: Iterable[int]) -> dict[int, int]:
    """Return the masks of these pages, keyed by the first page of each block."""
    masks: dict[int, int] = {}
    for page in pages:
        place = (page - 1) % BLOCK_PAGES
        masks[page - place] = masks.get(page - place, 0) | 1 << place
    return masks


def pack_block(pages: Mapping[PageNumber, PageVersion]) -> bytes:
    """Encode a block. `pages` must all belong to it, and each must have been written."""
    first = block_of(min(pages))
    lsns, contents = [LSN_ZERO] * BLOCK_PAGES, []
    for page, (lsn, content) in sorted(pages.items()):
        assert lsn
        lsns[page - first] = lsn
        contents.append(content)
    packed: bytes = lz4.block.compress(b"".join(contents), store_size=False)
    return _HEAD.pack(first, contents.count(ZERO_PAGE), *lsns) + packed


def unpack_blocks(blocks: Iterable[bytes]) -> dict[PageNumber, PageVersion]:
    """Decode all pages of the blocks. If several blocks contain a page, the last one wins.

    Raises CorruptPage if a block is malformed. Only a checksum can show that its content is correct.
    """
    found = {}
    for block in blocks:
        try:
            page, _, *lsns = _HEAD.unpack_from(block)
            content = lz4.block.decompress(memoryview(block)[_HEAD.size :], BLOCK_PAGES * PAGE_SIZE_BYTES)
        except (struct.error, lz4.block.LZ4BlockError) as error:
            raise CorruptPage(f"unpack a block: {error}") from None
        at = 0
        for lsn in lsns:
            if lsn:
                found[page] = lsn, content[at : at + PAGE_SIZE_BYTES]
                at += PAGE_SIZE_BYTES
            page += 1
        if at != len(content):
            raise CorruptPage(f"unpack a block: {len(content)} bytes instead of {at}")
    return found
