"""Searches a segment's layers for pages: for the newest image of each page, and the records after it.

The search is batched: each layer is queried once, for the pages that are not complete yet, so adjacent pages share one
read of its file.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from itertools import pairwise
from typing import Final

from storage_node.layers.layer_file import BLOCKS_FORMAT, KIND_DELTA, IndexEntry, LayerReader
from storage_node.layers.remote import ChunkId, ChunksMissing
from storage_node.segment.page_changes import PageChanges, changes_where, merged_changes
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.packed_pages import PackedPages
from volume.page import checksum, pack_page
from volume.page_block import OFFSETS_BY_MASK, block_header, block_of, masks_of, unpack_blocks
from volume.page_parts import NEVER_WRITTEN, PageParts, materialize_if_long, records_are_long
from volume.redo_record import FLAG_WHOLE_PAGE, HEADER
from volume.timeline import Timeline

_changes: Final[Callable[[tuple[Lsn, Lsn, bool, bytes]], PageChanges]] = partial(tuple.__new__, PageChanges)
"""A faster PageChanges._make."""


class PageSearch:
    """The state of one search for a set of pages at an LSN, as it proceeds from newer layers to older ones."""

    def __init__(self, pages: Iterable[PageNumber], read_lsn: Lsn, timeline: Timeline) -> None:
        self._read_lsn = read_lsn
        self._timeline = timeline
        self._wanted: Sequence[PageNumber] = sorted(set(pages))
        """The pages that are not complete yet, ascending."""
        self._images: dict[PageNumber, PageParts] = {}
        self._changes: dict[PageNumber, list[PageChanges]] = {}
        """The changes found for each page, newest first."""
        self._blocks: list[tuple[IndexEntry, bytes]] = []
        """The blocks found, newest first."""

    @property
    def incomplete(self) -> Sequence[PageNumber]:
        """The pages that must still be searched for in older layers."""
        return self._wanted

    def begin_with(self, newer: Mapping[PageNumber, PageChanges]) -> None:
        """Add the changes that are in memory, up to the read's LSN."""
        self._changes = {page: [changes] for page, changes in newer.items()}
        self._mark_complete({page for page, changes in newer.items() if changes.is_self_contained})

    def search_in(self, layers: Iterable[LayerReader]) -> None:
        """Search these layers, newest first. Raises CorruptPage, ChunksMissing."""
        lacking: list[ChunkId] = []
        for layer in layers:
            if not self._wanted:
                break
            try:
                if layer.format == BLOCKS_FORMAT:
                    self._take_blocks(layer)
                elif layer.may_have(self._wanted[0], self._wanted[-1]) and (
                    found := layer.read_all(self._wanted)
                ):
                    if layer.kind == KIND_DELTA:
                        self._take_changes(layer, found)
                    else:
                        self._take_images(found)
            except ChunksMissing as error:
                lacking += error.chunks  # continue, so that the chunks of all layers are fetched together
        if lacking:
            raise ChunksMissing(lacking)

    def _take_images(self, found: Sequence[tuple[IndexEntry, bytes]]) -> None:
        self._images |= {page: PageParts(lsn, blob, crc) for (page, crc, _, lsn, _, _), blob in found}
        self._mark_complete({entry.page for entry, _ in found})

    def _take_blocks(self, layer: LayerReader) -> None:
        if not layer.may_have(block_of(self._wanted[0]), self._wanted[-1]):
            return
        masks = masks_of(self._wanted)
        if found := layer.read_blocks(masks):
            self._blocks += found
            for entry, _ in found:
                masks[entry.page] &= ~entry.mask
            self._wanted = [
                PageNumber(first + place) for first, mask in masks.items() for place in OFFSETS_BY_MASK[mask]
            ]

    def _mark_complete(self, pages: set[PageNumber]) -> None:
        if pages:
            self._wanted = [page for page in self._wanted if page not in pages]

    def _take_changes(self, layer: LayerReader, found: Iterable[tuple[IndexEntry, bytes]]) -> None:
        all_count = self._all_count(Lsn(layer.lsn_from + 1), layer.lsn_to)
        complete = set()
        for entry, blob in found:
            changes = self._changes_in(blob, entry.lsn, all_count)
            if changes is None:
                continue
            self._changes.setdefault(entry.page, []).append(changes)
            if changes.is_self_contained:
                complete.add(entry.page)
        self._mark_complete(complete)

    def _changes_in(self, blob: bytes, last: Lsn, all_count: bool) -> PageChanges | None:
        """Return the records in a delta layer's blob that the read needs. `last` is the LSN of the last record.

        If the last record comes first, it is either the only one, or a full-page image.
        """
        first, _, previous, _, _, flags, size = HEADER.unpack_from(blob)
        changes = _changes((first, last, previous == LSN_ZERO or flags & FLAG_WHOLE_PAGE != 0, blob))
        if first == last:
            size += HEADER.size
            if all_count or self._counts(last):
                return changes if size == len(blob) else changes._replace(data=blob[:size])
            return changes_where(blob[size:], self._counts)
        if all_count or self._all_count(changes.first_lsn, last):
            return changes
        return changes_where(blob, self._counts)

    def _counts(self, lsn: Lsn) -> bool:
        return lsn <= self._read_lsn and self._timeline.counts(lsn)

    def _all_count(self, first: Lsn, last: Lsn) -> bool:
        return last <= self._read_lsn and self._timeline.counts_all(first, last)

    def packed(self) -> PackedPages:
        """Return the result for all pages, with blocks as the layers store them. Raises CorruptPage."""
        singles = dict.fromkeys(self._wanted, NEVER_WRITTEN) | self._images
        for page, changes in self._changes.items():
            image = self._images.get(page) or self._in_block(page, changes[-1])
            parts = _with_changes(image, changes)
            if records_are_long(parts.records):
                singles[page] = self.parts(page)
            elif parts.records:
                singles[page] = parts
        blocks = self._blocks[::-1]
        return PackedPages([block for _, block in blocks], [entry.crc for entry, _ in blocks], singles)

    def packed_singly(self, pages: Iterable[PageNumber]) -> PackedPages:
        """Return the result for a client that does not support blocks. Raises CorruptPage."""
        return PackedPages([], [], {page: self.parts(page) for page in pages})

    def _in_block(self, page: PageNumber, oldest: PageChanges) -> PageParts:
        """Return the LSN of the version to which a page's changes apply, as parts without an image."""
        if oldest.is_self_contained or (block := self._block_by_page.get(page)) is None:
            return NEVER_WRITTEN
        head = block_header(block)
        return PageParts(head.lsns[page - head.first])

    @cached_property
    def _block_by_page(self) -> dict[int, bytes]:
        """The newest block that has each page. Use this only after the search."""
        return {
            entry.page + place: block
            for entry, block in reversed(self._blocks)
            for place in OFFSETS_BY_MASK[entry.mask]
        }

    def parts(self, page: PageNumber) -> PageParts:
        """Return the result for one page, without blocks. Raises CorruptPage."""
        changes = self._changes.get(page)
        if changes is None:
            return self._image(page)
        image = NEVER_WRITTEN if changes[-1].is_self_contained else self._image(page)
        return materialize_if_long(page, _with_changes(image, changes))

    def _image(self, page: PageNumber) -> PageParts:
        if page in self._images or page not in self._block_by_page:
            return self._images.get(page, NEVER_WRITTEN)
        lsn, content = unpack_blocks([self._block_by_page[page]])[page]
        image = pack_page(content)
        return PageParts(lsn, image, checksum(image))


def _with_changes(image: PageParts, newest_first: Sequence[PageChanges]) -> PageParts:
    """Combine an image with the changes after it, and remove duplicate records.

    A record can be both in memory and in a layer from a peer, and an image can cover part of a delta layer whose end
    was annulled.
    """
    if newest_first[-1].first_lsn <= image.lsn or any(
        older.last_lsn >= newer.first_lsn for newer, older in pairwise(newest_first)
    ):
        if (merged := merged_changes(newest_first, image.lsn)) is None:
            return image
        newest_first = [merged]
    records = b"".join([changes.data for changes in reversed(newest_first)])
    return PageParts(newest_first[0].last_lsn, image.image, image.image_crc, records)
