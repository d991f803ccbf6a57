"""The volume's side of the fast path's reads from storage (db_instance/fast_path/remote_reads.py).

The fast path reads only pages that are not in memory, and does not hold them. If a commit changes such a page meanwhile,
its LSN is above the read's. So the page is then in memory, or else `PageCache.may_have_changed` is true for it.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Final, Self

from volume.ids import GroupId, Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume_client.lifetime import Lifetime
from volume_client.places import PagePlaces
from volume_client.reading.read_batcher import ReadBatcher
from volume_client.reading.read_plan import GroupRead
from volume_client.reading.segment_chooser import SegmentChooser
from volume_client.versions import Version, Versions

LargeRead = tuple[list[PageNumber], list[Lsn], memoryview]
"""Ascending pages, their LSNs, and their content."""


class StorageAccess:
    """Tells a fast path how to read a volume or read snapshot, and caches the pages that it has read."""

    def __init__(
        self,
        batcher: ReadBatcher,
        chooser: SegmentChooser,
        group_read: Callable[[GroupId, list[PageNumber]], GroupRead],
        lifetime: Lifetime,
    ) -> None:
        self.batcher: Final = batcher
        self.chooser: Final = chooser
        self._cache = batcher.cache
        self._group_read = group_read
        self._ended = lifetime.ended

    @classmethod
    def of(cls, places: PagePlaces) -> Self | None:
        assert places.storage is None or isinstance(places.storage, cls)
        return places.storage

    def read_of_absent(self, group: GroupId) -> GroupRead | None:
        """Return the LSNs for reading any of the group's pages that are not in memory; None if the volume is closed or lost."""
        return None if self._ended.done() else self._group_read(group, [])

    def keep(self, read_lsn: Lsn, singles: dict[PageNumber, Version], large: Sequence[LargeRead]) -> None:
        """Cache pages that were read at or above this LSN, except those that may have changed since."""
        local = self.batcher.local
        if local:
            local.misses += len(singles)
        pages = chain(singles, *(each[0] for each in large))
        if self._cache.may_have_changed(pages, read_lsn) or self._ended.done():
            return
        for each in large:
            self._keep_large(*each)
        for page in self._cache.present(singles):
            del singles[page]
        self._cache.add_absent(singles)
        if local and singles:
            local.keep_read(singles)
        self._cache.trim()

    def _keep_large(self, pages: list[PageNumber], lsns: list[Lsn], data: memoryview) -> None:
        if local := self.batcher.local:
            local.keep(pages, Versions(lsns, data), self._cache.present(pages))
        for start, stop in _adjacent(pages):
            # A view of a part would keep the whole buffer in memory.
            part = (
                data
                if stop - start == len(pages)
                else bytes(data[start * PAGE_SIZE_BYTES : stop * PAGE_SIZE_BYTES])
            )
            self._cache.add_run(range(pages[start], pages[stop - 1] + 1), Versions(lsns[start:stop], part))


def _adjacent(pages: Sequence[int]) -> Iterator[tuple[int, int]]:
    """Split ascending pages into runs, and return the index at which each starts and stops."""
    has_gaps = pages[-1] - pages[0] >= len(pages)
    cuts = [at for at in range(1, len(pages)) if pages[at] != pages[at - 1] + 1] if has_gaps else []
    return zip([0, *cuts], [*cuts, len(pages)], strict=True)
