"""Pages in memory, each with its newest committed content. The least recently used pages leave first. Pure.

A page above the VDL stays, because storage would return older content. A held page stays, too. A read holds its pages
until storage has sent all of them. If a commit changes such a page meanwhile, the new content is still here when the
older content arrives from storage, and the older content is dropped.
"""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import Final, cast

from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE
from volume_client.versions import Version as Version

BYTES_PER_PAGE: Final = PAGE_SIZE_BYTES + 200
"""The size of a page and its Python objects: bytes, tuple, dictionary entry."""

_PAGES_MIN: Final = 16
_SCAN_PAGES: Final = 16
_TRIES: Final = 64
"""`trim` gives up after this many pages that must stay. The next commit or read trims again."""


class PageCache:
    def __init__(self, budget_bytes: int, vdl: Lsn) -> None:
        self.vdl = vdl
        self._pages_max = max(_PAGES_MIN, budget_bytes // BYTES_PER_PAGE)
        self._pages: OrderedDict[PageNumber, Version] = OrderedDict()
        self._held: dict[PageNumber, int] = {}

    @property
    def size_bytes(self) -> int:
        return len(self._pages) * BYTES_PER_PAGE

    def pages(self) -> list[PageNumber]:
        """The pages in memory, most recently used first."""
        return list(reversed(self._pages))

    def get(self, page: PageNumber) -> Version | None:
        version = self._pages.get(page)
        if version is not None:
            self._pages.move_to_end(page)
        return version

    def get_run(self, run: range) -> bytes | None:
        """The content of neighbouring pages, if all are in memory. The pages of a scan do not count as used."""
        pages = cast(Sequence[PageNumber], run)
        if pages[0] not in self._pages:
            return None
        found = [
            each.data for each in map(self.get if len(run) < _SCAN_PAGES else self._pages.get, pages) if each
        ]
        return b"".join(found) if len(found) == len(run) else None

    def held(self, page: PageNumber) -> bytes:
        """The content of a page that is held and in memory."""
        return self._pages[page].data

    def missing(self, pages: Iterable[PageNumber]) -> list[PageNumber]:
        """The pages that are not in memory, each once."""
        known = self._pages
        return [page for page in dict.fromkeys(pages) if page not in known]

    def commit(self, page: PageNumber, version: Version) -> None:
        """A commit has made this the page's newest content."""
        self._pages[page] = version
        self._pages.move_to_end(page)

    def arrived(self, page: PageNumber, version: Version) -> None:
        """Storage has sent the page. It must be held, so that a newer version is still in memory if there is one."""
        assert page in self._held, (
            f"page {page} arrived without being held: a newer version may have left the cache"
        )
        assert version.lsn <= self.vdl
        self._pages.setdefault(page, version)

    def drop_empty(self, pages: Iterable[PageNumber]) -> None:
        """Drop the pages that are still empty, since nobody will read them."""
        for page in pages:
            version = self._pages.get(page)
            if version is not None and version.data == ZERO_PAGE and self._may_go(page, version):
                del self._pages[page]

    def _may_go(self, page: PageNumber, version: Version) -> bool:
        return version.lsn <= self.vdl and page not in self._held

    def hold(self, pages: Iterable[PageNumber]) -> None:
        """Keep these pages until they are released, also those that are not in memory yet."""
        held = self._held
        for page in pages:
            held[page] = held.get(page, 0) + 1

    def release(self, pages: Iterable[PageNumber]) -> None:
        held = self._held
        for page in pages:
            if held[page] == 1:
                del held[page]
            else:
                held[page] -= 1

    def trim(self) -> None:
        """Drop the least recently used pages until the budget is kept."""
        pages = self._pages
        excess = len(pages) - self._pages_max
        tries = _TRIES + excess
        while excess > 0 and tries > 0:
            tries -= 1
            page, version = pages.popitem(last=False)
            if self._may_go(page, version):
                excess -= 1
            else:
                pages[page] = version
