"""Caches the most recently read version of pages with many records. Pure.

The next read of such a page then applies only the records that are newer than this version.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from storage_node.segment.page_changes import changes_up_to
from volume.ids import Lsn, PageNumber
from volume.page_parts import PageParts, materialize_if_long
from volume.redo_record import lsn_of

_PAGES_MAX: Final = 64


class HotPages:
    """A small cache of materialized pages of one segment."""

    def __init__(self) -> None:
        self._pages: dict[PageNumber, PageParts] = {}
        """The cached page images, in the order in which they were stored."""

    def find(self, page: PageNumber, records: Sequence[bytes], read_lsn: Lsn) -> PageParts | None:
        """Return the page as of `read_lsn`, or None if no earlier version is cached, or `records` begin after that version.

        Raises CorruptPage.
        """
        known = self._pages.get(page)
        if known is None or known.lsn > read_lsn or not records or lsn_of(records[0]) > known.lsn:
            return None
        since = changes_up_to(records[bisect_right(records, known.lsn, key=lsn_of) :], read_lsn)
        if since is None:
            return known
        found = materialize_if_long(page, known._replace(lsn=since.last_lsn, records=since.data))
        if not found.records:
            self.remember(page, found)
        return found

    def remember(self, page: PageNumber, parts: PageParts) -> None:
        """Cache a page. `parts` must have an image, and no records."""
        assert parts.image and not parts.records
        self._pages.pop(page, None)
        self._pages[page] = parts
        if len(self._pages) > _PAGES_MAX:
            del self._pages[next(iter(self._pages))]
