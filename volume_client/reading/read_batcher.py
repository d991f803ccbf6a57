"""Reads pages from memory, from the local cache, or else from storage.

Reads of the same turn of the event loop share requests.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, cast

from volume.errors import VolumeError
from volume.ids import LSN_ZERO, GroupId, PageNumber, group_of
from volume.limits import READ_PAGES_MAX
from volume_client.lifetime import Lifetime
from volume_client.local.cache import LocalCache
from volume_client.local.source import CacheSource
from volume_client.page_cache import PageCache
from volume_client.versions import Version, Versions

Fetch = Callable[[GroupId, list[PageNumber]], Awaitable[Versions]]

_LARGE_REQUESTS_MAX: Final = 12
"""How many large requests are under way at once: two for each of six segments. More would only wait at the nodes."""

_LARGE_PAGES: Final = 16
"""A request for this many pages is a large one."""


@dataclass(slots=True, eq=False)
class _Request:
    group: GroupId
    done: asyncio.Future[None]
    pages: list[PageNumber] = field(default_factory=list)
    failed: VolumeError | None = None
    keep: bool = True
    """The pages go into the local cache."""


class ReadBatcher:
    def __init__(self, cache: PageCache, pages_per_group: int, fetch: Fetch, lifetime: Lifetime) -> None:
        self.cache = cache
        self.local: LocalCache | None = None
        self._pages_per_group = pages_per_group
        self._fetch = fetch
        """Gets pages of one group from storage. Raises an error only if another attempt is useless."""
        self._lifetime = lifetime
        self._coming: dict[PageNumber, _Request] = {}
        self._gathering: dict[GroupId, _Request] = {}
        """Requests of this turn of the event loop. They can take more pages."""
        self._large = asyncio.Semaphore(_LARGE_REQUESTS_MAX)

    def use(self, local: LocalCache, source: CacheSource) -> None:
        """Use the local cache until the volume or view is closed."""
        self.local = local
        self._lifetime.spawn(local.serve(source)).add_done_callback(lambda _: setattr(self, "local", None))

    def get_run(self, run: range) -> bytes | bytearray | None:
        """The content of neighbouring pages, if it can be had in one piece without waiting."""
        return self.cache.get_run(run) or (self.local.get_run(run) if self.local else None)

    async def read_run(self, run: range) -> bytes:
        """The content of neighbouring pages at the moment of return."""
        if self.local and (data := await self.local.read_run(run)):
            return data
        return b"".join(await self.read(cast(Sequence[PageNumber], run)))

    def prefetch(self, run: range, *, keep: bool) -> None:
        """Begin to bring neighbouring pages into memory, unless the local cache has them. `keep`: store them there."""
        if not (self.local and self.local.has(run)) and not self._lifetime.ended.done():
            for request in self._request(self.cache.missing(cast(Sequence[PageNumber], run))):
                request.keep &= keep

    async def read(self, pages: Sequence[PageNumber]) -> list[bytes]:
        """The pages' content at the moment of return. Waits for storage without limit."""
        cache = self.cache
        cache.hold(pages)
        try:
            while missing := cache.missing(pages):
                self._lifetime.check()
                for request in self._request(sorted(missing)):
                    await self._lifetime.until(request.done)
                    if request.failed is not None:
                        raise request.failed
            return [cache.held(page) for page in pages]
        finally:
            cache.release(pages)
            cache.trim()

    def _request(self, pages: Iterable[PageNumber]) -> list[_Request]:
        """The requests that fetch these pages. Pages that no request fetches yet get one."""
        requests: dict[_Request, None] = {}
        for page in pages:
            request = self._coming.get(page)
            if request is None:
                request = self._coming[page] = self._request_with_room(group_of(page, self._pages_per_group))
                request.pages.append(page)
            requests[request] = None
        return list(requests)

    def _request_with_room(self, group: GroupId) -> _Request:
        request = self._gathering.get(group)
        if request is None or len(request.pages) >= READ_PAGES_MAX:
            loop = asyncio.get_running_loop()
            request = self._gathering[group] = _Request(group, loop.create_future())
            loop.call_soon(self._send, request)
        return request

    def _send(self, request: _Request) -> None:
        if self._gathering.get(request.group) is request:
            del self._gathering[request.group]
        self._lifetime.spawn(self._bring(request))

    async def _bring(self, request: _Request) -> None:
        pages = sorted(request.pages)
        self.cache.hold(pages)
        try:
            if remote := await self._bring_local(pages):
                versions = await self._fetched(request.group, remote)
                self._take(dict(zip(remote, versions, strict=True)), keep=request.keep)
        except VolumeError as error:
            request.failed = error
        finally:
            self.cache.release(pages)
            self.cache.trim()
            for page in pages:
                del self._coming[page]
            request.done.set_result(None)

    async def _bring_local(self, pages: list[PageNumber]) -> list[PageNumber]:
        """Bring held pages from the local cache into memory. Returns the pages that storage must send."""
        found = await self.local.read(pages) if self.local else {}
        for page, data in found.items():
            # Without an LSN, the page's next change is logged whole. So the log never builds on the local disk.
            self.cache.arrived(page, Version(LSN_ZERO, data))
        return [page for page in pages if page not in found] if found else pages

    def _take(self, sent: dict[PageNumber, Version], *, keep: bool) -> None:
        """Storage has sent held pages. Those that a commit has changed meanwhile are in memory already."""
        if self.local and keep:
            self.local.keep({page: sent[page].data for page in self.cache.missing(sent)})
        for page, version in sent.items():
            self.cache.arrived(page, version)

    async def _fetched(self, group: GroupId, pages: list[PageNumber]) -> Versions:
        if len(pages) < _LARGE_PAGES:
            return await self._fetch(group, pages)
        async with self._large:
            return await self._fetch(group, pages)
