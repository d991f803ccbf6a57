"""Keeps the local cache in step with the writer's commits."""

from collections.abc import Iterable, Sequence

from volume.ids import PageNumber
from volume.page import ZERO_PAGE
from volume_client.reading.read_batcher import ReadBatcher
from volume_client.versions import DATA, LSN


class WriteThrough:
    """Removes changed pages from the local cache, and admits their new versions once those are durable."""

    def __init__(self, batcher: ReadBatcher) -> None:
        self._batcher = batcher
        self._cache = batcher.cache

    def on_committed(self, pages: Iterable[PageNumber]) -> Sequence[int]:
        """Invalidate the pages in the local cache, and return those that it had."""
        self._cache.trim()
        return self._batcher.local.forget(pages) if self._batcher.local else ()

    def on_durable(self, pages: Iterable[PageNumber]) -> None:
        """Admit committed pages to the local cache, except those that are empty, or have a newer commit in flight."""
        if local := self._batcher.local:
            get, vdl = self._cache.singles.get, self._cache.vdl
            local.keep_committed(
                {
                    page: it
                    for page in pages
                    if (it := get(page)) and 0 < it[LSN] <= vdl and it[DATA] != ZERO_PAGE
                }
            )
