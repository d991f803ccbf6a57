"""Reads from storage the versions against which a commit will log its changes, while the local cache is bypassed.

The engine keeps a block for longer than the instance's memory does. The node that has served it mostly still has it in
memory, so a second read costs less than a full-page image on six nodes. If the nodes need their disks for it, the
limits below leave the remaining pages to be logged whole.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from volume.ids import PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume_client.reading.read_batcher import ReadBatcher

_WAIT_S: Final = 1.0
_READS_MAX: Final = 8
_RUN_PAGES_MAX: Final = 64
_CACHE_SHARE: Final = 4
"""Old versions take at most one part in this many of the page cache."""


def _runs(pages: Iterable[int]) -> Iterator[range]:
    """Join pages that follow each other. Each run is one request, which goes to the node that has served it before."""
    run = range(0)
    for page in pages:
        if run and (page != run.stop or len(run) == _RUN_PAGES_MAX):
            yield run
            run = range(0)
        run = range(run.start if run else page, page + 1)
    if run:
        yield run


class OldVersionReads:
    """Loads pages that are about to be overwritten into the writer's page cache."""

    def __init__(self, batcher: ReadBatcher, cache_bytes: int) -> None:
        self._batcher = batcher
        self._pages_max = cache_bytes // PAGE_SIZE_BYTES // _CACHE_SHARE
        self._in_flight = 0
        self._finished = asyncio.Event()

    @property
    def are_needed(self) -> bool:
        return self._batcher.local is not None and self._batcher.local.is_bypassed

    async def load(self, pages: Iterable[PageNumber]) -> None:
        """Try for a limited time to load the first of these pages. Those in memory are marked as used, so that they stay."""
        get = self._batcher.cache.get
        missing = [page for page in islice(pages, self._pages_max) if get(page) is None]
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_S):
                for run in _runs(missing):
                    await self._until_fewer_than(_READS_MAX)
                    self._in_flight += 1
                    if not self._batcher.read_directly(run, self._on_read, keep=False):
                        self._batcher.prefetch([run], keep=False, then=self._on_read)
                await self._until_fewer_than(1)

    async def _until_fewer_than(self, reads: int) -> None:
        while self._in_flight >= reads:
            self._finished.clear()
            await self._finished.wait()

    def _on_read(self, _content: object = None) -> None:
        self._in_flight -= 1
        self._finished.set()
