"""The writer's reads from storage, which are at the VDL."""

from collections.abc import Callable
from typing import Final

from volume.ids import GroupId, PageNumber, page_base
from volume_client.lifetime import Lifetime
from volume_client.page_cache import PageCache
from volume_client.reading.node_stream import PagesAnswer
from volume_client.reading.read_batcher import ReadBatcher
from volume_client.reading.read_plan import GroupRead
from volume_client.reading.segment_chooser import SegmentChooser
from volume_client.reading.storage_access import StorageAccess
from volume_client.versions import Versions
from volume_client.writing.durable_frontier import DurableFrontier


class WriterReads:
    """Fetches the pages that the caches lack, from segments that have the last change of each."""

    def __init__(
        self,
        cache: PageCache,
        chooser: SegmentChooser,
        frontier: DurableFrontier,
        pages_per_group: int,
        lifetime: Lifetime,
    ) -> None:
        self._cache = cache
        self._chooser = chooser
        self._frontier = frontier
        self._pages_per_group = pages_per_group
        self._lifetime = lifetime
        self.batcher: Final = ReadBatcher(cache, pages_per_group, self._fetch, self._begin_fetch, lifetime)
        self.batcher.storage = StorageAccess(self.batcher, chooser, self._group_read, lifetime)

    async def _fetch(self, group: GroupId, pages: list[PageNumber]) -> Versions:
        return await self._lifetime.retry(
            f"read {len(pages)} pages of pg{group}",
            lambda: self._chooser.read(self._group_read(group, pages)),
        )

    def _begin_fetch(
        self, group: GroupId, pages: list[PageNumber], done: Callable[[PagesAnswer], None]
    ) -> None:
        self._chooser.begin_read(self._group_read(group, pages), done)

    def _group_read(self, group: GroupId, pages: list[PageNumber]) -> GroupRead:
        frontier, base = self._frontier, page_base(group, self._pages_per_group)
        last_written = self._cache.last_written_lsn([base + page for page in pages] if base else pages)
        return GroupRead(group, pages, frontier.vdl, min(frontier.durable_end[group], last_written))
