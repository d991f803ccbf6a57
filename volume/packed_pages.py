"""The form in which storage returns several pages: blocks, plus the parts of pages that are missing or stale in them."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from volume.errors import CorruptPage
from volume.ids import PageNumber
from volume.page import checksum
from volume.page_block import PageVersion, unpack_blocks
from volume.page_parts import PageParts, assemble


class PackedPages(NamedTuple):
    """The result of a read from a storage node, still compressed."""

    blocks: Sequence[bytes]
    """Oldest first. A block may also contain pages that were not requested, and those may be stale."""
    block_crcs: list[int]
    singles: Mapping[PageNumber, PageParts]
    """The pages that are sent individually. If a page's parts have no image, its records apply to
    its version in `blocks`."""

    def unpack(self, pages: Iterable[PageNumber]) -> list[PageVersion]:
        """Verify and decompress `pages`, which must all have been requested. Raises CorruptPage."""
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
