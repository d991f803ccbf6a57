"""Searches a segment's layers for pages: for the newest image of each page, and the records after it.

All pages are searched for together. Each layer is asked once, for the pages that are not complete yet. So neighbouring
pages are read from its file in one piece.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from storage_node.layers.layer_file import KIND_DELTA, IndexEntry, LayerReader
from storage_node.segment.page_changes import PageChanges, changes_where, page_changes
from volume.ids import Lsn, PageNumber
from volume.page_parts import NEVER_WRITTEN, PageParts, shortened
from volume.redo_record import encoded_size
from volume.timeline import Timeline


class PageSearch:
    def __init__(self, pages: Iterable[PageNumber], read_lsn: Lsn, timeline: Timeline) -> None:
        self._read_lsn = read_lsn
        self._timeline = timeline
        self._wanted: Sequence[PageNumber] = sorted(set(pages))
        """The pages that are not complete yet, ascending."""
        self._images: dict[PageNumber, PageParts] = {}
        self._changes: dict[PageNumber, list[PageChanges]] = {}
        """Newest first."""

    def begin_with(self, newer: Mapping[PageNumber, PageChanges]) -> None:
        """Add the changes that are in memory, up to the LSN that is read."""
        self._changes = {page: [changes] for page, changes in newer.items()}
        self._settle({page for page, changes in newer.items() if changes.need_nothing_before})

    def look_in(self, layers: Iterable[LayerReader]) -> None:
        """Search these layers, newest first. Raises CorruptPage."""
        for layer in layers:
            if not self._wanted:
                return
            found = layer.read_all(self._wanted)
            if not found:
                continue
            if layer.kind == KIND_DELTA:
                self._take_changes(layer, found)
            else:
                self._images |= {page: PageParts(lsn, blob, crc) for (page, crc, _, lsn, _, _), blob in found}
                self._settle({entry.page for entry, _ in found})

    def _settle(self, pages: set[PageNumber]) -> None:
        if pages:
            self._wanted = [page for page in self._wanted if page not in pages]

    def _take_changes(self, layer: LayerReader, found: Iterable[tuple[IndexEntry, bytes]]) -> None:
        all_count = self._all_count(Lsn(layer.lsn_from + 1), layer.lsn_to)
        settled = set()
        for entry, blob in found:
            changes = self._changes_in(blob, entry.lsn, all_count)
            if changes is None:
                continue
            self._changes.setdefault(entry.page, []).append(changes)
            if changes.need_nothing_before:
                settled.add(entry.page)
        self._settle(settled)

    def _changes_in(self, blob: bytes, last: Lsn, all_count: bool) -> PageChanges | None:
        """The counted records of a page in a delta layer. `last`: the LSN of the last record. If the last record comes
        first, it is the only one, or it holds the whole page."""
        changes = page_changes(blob, last)
        if changes.first_lsn == last:
            size = encoded_size(blob)
            if self._counts(last):
                return changes if size == len(blob) else changes._replace(data=blob[:size])
            return changes_where(blob[size:], self._counts)
        if all_count or self._all_count(changes.first_lsn, last):
            return changes
        return changes_where(blob, self._counts)

    def _counts(self, lsn: Lsn) -> bool:
        return lsn <= self._read_lsn and self._timeline.counts(lsn)

    def _all_count(self, first: Lsn, last: Lsn) -> bool:
        return last <= self._read_lsn and self._timeline.counts_all(first, last)

    def parts(self, page: PageNumber) -> PageParts:
        """The result for one of the pages. Raises CorruptPage."""
        image = self._images.get(page, NEVER_WRITTEN)
        if page not in self._changes:
            return image
        newest_first = _each_once(self._changes[page], image.lsn)
        if not newest_first:
            return image
        records = b"".join([changes.data for changes in reversed(newest_first)])
        return shortened(page, image._replace(lsn=newest_first[0].last_lsn, records=records))


def _each_once(newest_first: Sequence[PageChanges], image_lsn: Lsn) -> list[PageChanges]:
    """Remove repeated records. A record may be in memory and in a new layer. An image may cover a part of a delta layer
    whose end was annulled."""
    found: list[PageChanges] = []
    for changes in newest_first:
        if changes.first_lsn <= image_lsn or (found and changes.last_lsn >= found[-1].first_lsn):
            before = found[-1].first_lsn if found else Lsn(changes.last_lsn + 1)
            some = changes_where(changes.data, partial(_lies_between, image_lsn, before))
            if some is None:
                continue
            changes = some
        found.append(changes)
    return found


def _lies_between(after: Lsn, before: Lsn, lsn: Lsn) -> bool:
    return after < lsn < before
