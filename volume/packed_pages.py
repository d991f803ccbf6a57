"""Several pages as storage finds and sends them: blocks, and the parts of the pages that the blocks lack or have too old."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from volume.errors import CorruptPage
from volume.ids import PageNumber
from volume.page import checksum
from volume.page_block import DatedPage, unpack_blocks
from volume.page_parts import PageParts, assemble


class PackedPages(NamedTuple):
    blocks: Sequence[bytes]
    """Oldest first. They may also have pages that nobody has asked for, and those may be out of date."""
    block_crcs: list[int]
    singles: Mapping[PageNumber, PageParts]
    """If the parts have no image, their records apply to the page in the blocks."""

    def unpack(self, pages: Iterable[PageNumber]) -> list[DatedPage]:
        """`pages` must have been asked for. Raises CorruptPage."""
        if list(map(checksum, self.blocks)) != self.block_crcs:
            raise CorruptPage("read a block: its checksum differs")
        found = unpack_blocks(self.blocks)
        for page, parts in self.singles.items():
            content = assemble(page, parts, found[page][1]) if page in found else assemble(page, parts)
            found[page] = parts.lsn, content
        try:
            return [found[page] for page in pages]
        except KeyError as error:
            raise CorruptPage(f"read page {error}: no block has it") from None
