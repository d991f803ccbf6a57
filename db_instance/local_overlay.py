"""A reader's local overlay: its own changes, on this machine's disk, on top of a read snapshot of the volume.

Every commit counts as durable at once, because nothing here outlives the reader's process.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from db_instance.volume_files import Content, LocalPages
from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE
from volume_client.view import ReadSnapshot


class LocalOverlay:
    """A copy-on-write PageStore over a read snapshot. VolumeFiles uses it in place of a Volume."""

    def __init__(self, view: ReadSnapshot, folder: Path, *, sealed: bool = False) -> None:
        self.size_pages = view.size_pages
        self.lacks_room = False
        self.is_lost = False
        self.vdl = Lsn(0)
        """Counts the commits."""
        self._view = view
        self._places: dict[PageNumber, int] = {}
        """The number of the local page that holds each changed page."""
        self._local = LocalPages(folder, sealed=sealed)

    @property
    def size_bytes(self) -> int:
        return len(self._places) * PAGE_SIZE_BYTES

    def get(self, page: PageNumber) -> bytes | None:
        place = self._places.get(page)
        if place is not None:
            return self._local.get(place)
        if page > self._view.size_pages:
            return ZERO_PAGE
        return self._view.get(page)

    async def read(self, pages: Sequence[PageNumber]) -> list[bytes]:
        seen = [page for page in pages if page not in self._places and page <= self._view.size_pages]
        viewed = dict(zip(seen, await self._view.read(seen), strict=True)) if seen else {}
        return [self._newest(page, viewed) for page in pages]

    @property
    def runs(self) -> "LocalOverlay":
        return self

    def get_run(self, run: range) -> Content | None:
        if self._is_unchanged(run):
            return self._view.runs.get_run(run)
        found = [data for page in run if (data := self.get(PageNumber(page)))]
        return b"".join(found) if len(found) == len(run) else None

    def read_local(self, run: range, done: Callable[[Content | None], None]) -> bool:
        return self._is_unchanged(run) and self._view.runs.read_local(
            run, lambda data: done(data if self._is_unchanged(run) else None)
        )

    def prefetch(self, runs: Sequence[range], *, keep: bool, then: Callable[[], None] | None = None) -> None:
        seen = (range(run.start, min(run.stop, self._view.size_pages + 1)) for run in runs)
        needed = [run for run in seen if any(page not in self._places for page in run)]
        self._view.runs.prefetch(needed, keep=keep, then=then)

    def _is_unchanged(self, run: range) -> bool:
        return run[-1] <= self._view.size_pages and self._places.keys().isdisjoint(run)

    def _newest(self, page: PageNumber, viewed: Mapping[PageNumber, bytes]) -> bytes:
        """Prefer the local copy, because the page may have been written while other pages were read from the snapshot."""
        place = self._places.get(page)
        return viewed.get(page, ZERO_PAGE) if place is None else self._local.get(place)

    def commit(self, pages: Mapping[PageNumber, bytes]) -> Lsn:
        for page, content in pages.items():
            self._local.put(self._places.setdefault(page, len(self._places)), content)
        self.vdl = Lsn(self.vdl + 1)
        return self.vdl

    async def room(self) -> None:
        """Return at once. The reader discards the overlay when it has become large."""

    async def durable(self, lsn: Lsn) -> None:
        """Every commit is durable at once."""

    def when_durable(self, lsn: Lsn, call: Callable[[], None]) -> None:
        call()

    async def grow(self, pages: int) -> None:
        self.size_pages = max(self.size_pages, pages)

    def close(self) -> None:
        self._local.close()
