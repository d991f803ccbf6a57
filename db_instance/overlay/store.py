"""A reader's local overlay: its own changes, on this machine's disk, on top of a read snapshot of the volume.

Every commit counts as durable at once, because nothing here outlives the reader's process.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Self, cast

from db_instance.files.extents import Extent
from db_instance.overlay.differences import Differences
from db_instance.overlay.pages import OverlayPages
from db_instance.overlay.shared import SharedPages
from db_instance.volume_io.volume_files import Content
from volume.errors import VolumeError
from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE
from volume_client.local.cache import LocalCache
from volume_client.places import NO_PLACES, PagePlaces
from volume_client.view import ReadSnapshot

_DROPPED_PAGES: Final = 2048
"""How many pages one step of an exchange examines. The event loop waits meanwhile."""


class TransientStore:
    """The base of the PageStores whose pages do not outlive this process. Every commit is durable at once."""

    lacks_room = is_lost = is_throttled = False

    def __init__(self, size_pages: int) -> None:
        self.size_pages = size_pages
        self.vdl = Lsn(0)
        """Counts the commits."""

    @property
    def runs(self) -> Self:
        return self

    @property
    def local(self) -> LocalCache | None:
        return None

    def places(self) -> PagePlaces:
        return NO_PLACES

    def fill_local_cache(self, runs: Iterable[range]) -> None:
        """Do nothing, because there is no local cache."""

    async def room(self) -> None:
        """Return at once."""

    async def durable(self, lsn: Lsn) -> None:
        """Return at once."""

    def when_durable(self, lsn: Lsn, call: Callable[[], None]) -> None:
        call()

    async def grow(self, pages: int) -> None:
        self.size_pages = max(self.size_pages, pages)


class LocalOverlay(TransientStore):
    """A copy-on-write PageStore over a read snapshot. VolumeFiles uses it in place of a Volume.

    A page is in the overlay, or else shared with the snapshot, or else zeros. rebase.py explains the exchange of the
    snapshot: mark, copy_up, keeping_reads, exchange.
    """

    def __init__(self, snapshot: ReadSnapshot, folder: Path, *, encrypted: bool = False) -> None:
        super().__init__(snapshot.size_pages)
        self.snapshot = snapshot
        self.exchanges = 0
        self.snapshot_metadata: Mapping[PageNumber, bytes] = {}
        """The snapshot's inodes and directories that the last rebase has read, without their trailing zeros."""
        self._pages_read = 0
        """From earlier snapshots."""
        self._shared = SharedPages([Extent(1, PageNumber(1), snapshot.size_pages)])
        self._pages = OverlayPages(folder, encrypted=encrypted)
        self._slots = self._pages.slots
        self._places = NO_PLACES, NO_PLACES
        """The snapshot's last places, and ours on top of them."""
        self._recent: set[PageNumber] | None = None
        """Since the mark: the pages that were written, or read while reads are kept."""
        self._keeps: SharedPages | None = None
        """While reads are kept: the pages that the next snapshot will share."""
        self._epoch = 0
        """Increases whenever a read that is in flight must begin again."""

    @property
    def size_bytes(self) -> int:
        return len(self._slots) * PAGE_SIZE_BYTES

    @property
    def local(self) -> LocalCache | None:
        return self.snapshot.runs.local

    @property
    def disk(self) -> Path:
        """A path on the overlay's disk."""
        return self._pages.local.path

    def traffic(self) -> tuple[int, int, int]:
        return self._pages_read + self.snapshot.traffic()[0], 0, 0

    async def until_snapshot_ends(self) -> VolumeError:
        """Return when storage may have garbage-collected the snapshot that is in use."""
        while True:
            reason = await asyncio.shield((snapshot := self.snapshot).ended)
            if snapshot is self.snapshot:
                return reason

    # Reads

    def places(self) -> PagePlaces:
        if self._keeps is not None:
            return NO_PLACES
        below, file, shared = self.snapshot.runs.places(), self._pages.local.file, self._shared.runs
        was_below, kept = self._places
        if below is not was_below or file is not kept.overlay_file or shared is not kept.shared:
            kept = below._replace(overlay=self._slots, overlay_file=file, shared=shared)
            self._places = below, kept
        return kept

    def fill_local_cache(self, runs: Iterable[range]) -> None:
        self.snapshot.runs.fill_local_cache(part for run in runs for part in self._shared.in_snapshot(run))

    def get(self, page: PageNumber) -> bytes | None:
        if (data := self._pages.get(page)) is not None:
            if self._keeps is not None and self._recent is not None:
                self._recent.add(page)
            return data
        if not (shared := self._shared.find(page)):
            return ZERO_PAGE
        return self.snapshot.get(shared) if self._keeps is None else None

    async def read(self, pages: Sequence[PageNumber]) -> list[bytes]:
        wanted, epoch, fetched = pages, -1, dict[PageNumber, bytes]()
        while epoch != self._epoch or not all(self._is_at_hand(page) or page in fetched for page in wanted):
            epoch, keeps = self._epoch, self._keeps
            if keeps is not None:
                wanted = sorted(
                    {PageNumber(each) for page in pages for each in keeps.block_of(page)}.union(pages)
                )
            fetched = await self._fetch(wanted)
        if self._keeps is not None:
            self.commit({page: data for page, data in fetched.items() if page not in self._slots})
        # A page may have been written while others were fetched.
        return [self.get(page) or ZERO_PAGE if self._is_at_hand(page) else fetched[page] for page in pages]

    def _is_at_hand(self, page: PageNumber) -> bool:
        return page in self._slots or not self._shared.find(page)

    async def _fetch(self, pages: Iterable[PageNumber]) -> dict[PageNumber, bytes]:
        """Read those of the pages that are not in the overlay. The result is void if the epoch has changed."""
        snapshot, find = self.snapshot, self._shared.find
        wanted = {page: shared for page in pages if page not in self._slots and (shared := find(page))}
        try:
            return dict(zip(wanted, await snapshot.read([*wanted.values()]), strict=True)) if wanted else {}
        except VolumeError:
            if snapshot is self.snapshot:
                raise
            return {}

    def get_run(self, run: range) -> Content | None:
        if shared := self._in_snapshot(run):
            return self.snapshot.runs.get_run(shared)
        found = [data for page in run if (data := self.get(PageNumber(page)))]
        return b"".join(found) if len(found) == len(run) else None

    def read_directly(self, run: range, done: Callable[[Content | None], None], *, keep: bool) -> bool:
        epoch, shared = self._epoch, self._in_snapshot(run)
        return shared is not None and self.snapshot.runs.read_directly(
            shared,
            lambda data: done(data if epoch == self._epoch and self._slots.keys().isdisjoint(run) else None),
            keep=keep,
        )

    def prefetch(self, runs: Iterable[range], *, keep: bool, then: Callable[[], None] | None = None) -> None:
        needed = (run for run in runs if any(page not in self._slots for page in run))
        parts = [part for run in needed for part in self._shared.in_snapshot(run)]
        self.snapshot.runs.prefetch(parts, keep=keep, then=then)

    def _in_snapshot(self, run: range) -> range | None:
        """Return the snapshot's pages for a run, if all of it can be read there in one piece."""
        if self._keeps is not None or not self._slots.keys().isdisjoint(run):
            return None
        parts = self._shared.in_snapshot(run)
        return parts[0] if parts and len(parts[0]) == len(run) else None

    # Writes

    def commit(self, pages: Mapping[PageNumber, bytes], keep: Collection[PageNumber] = ()) -> Lsn:
        self._pages.put(pages)
        if self._recent is not None:
            self._recent.update(pages)
        self.vdl = Lsn(self.vdl + 1)
        return self.vdl

    def limit_memory(self, size_bytes: int) -> None:
        """Keep this much of the newest changes off the disk. Call this regularly, because the memory shrinks in steps."""
        self._pages.limit_memory(size_bytes // PAGE_SIZE_BYTES)

    def discard(self, pages: Iterable[PageNumber]) -> None:
        """Forget the content of pages that no file uses."""
        self._pages.drop(pages)

    def release_space(self) -> bool:
        """Return the space of some discarded pages to the disk. False if there are none."""
        return self._pages.release_space()

    def close(self) -> None:
        self._pages.local.close()

    # The exchange of the snapshot

    @contextmanager
    def marked(self) -> Iterator[None]:
        """Record which pages are written from now on. An exchange keeps them."""
        self._recent = set()
        try:
            yield
        finally:
            self._recent = None

    def differences(self, changed: Iterable[PageNumber] | None) -> Differences:
        """Compare with a newer snapshot. A page that enters the overlay after the mark stays there, and so cannot differ."""
        assert self._recent is not None
        return Differences(self._shared, self._slots, changed)

    async def copy_up(self, pages: Sequence[PageNumber]) -> None:
        """Make these pages independent of the snapshot."""
        fetched = await self._fetch(pages)
        self._pages.put({page: data for page, data in fetched.items() if page not in self._slots})

    @contextmanager
    def keeping_reads(self, shared: SharedPages) -> Iterator[None]:
        """Treat each block that is read as if it were written, so that an exchange does not change it."""
        self._keeps, self._epoch = shared, self._epoch + 1
        try:
            yield
        finally:
            self._keeps = None

    async def exchange(
        self, snapshot: ReadSnapshot, shared: SharedPages, metadata: Mapping[PageNumber, bytes]
    ) -> None:
        """Use this snapshot from now on, and drop the shared blocks that were not written since the mark."""
        recent = self._recent
        assert recent is not None and self._keeps is shared
        self._pages_read, self.exchanges = self.traffic()[0], self.exchanges + 1
        self.snapshot, self._shared, self._epoch = snapshot, shared, self._epoch + 1
        self._places = NO_PLACES, NO_PLACES
        self.snapshot_metadata = metadata
        pages = list(self._slots)
        for at in range(0, len(pages), _DROPPED_PAGES):
            blocks = (shared.block_of(page) for page in pages[at : at + _DROPPED_PAGES] if page not in recent)
            for block in filter(recent.isdisjoint, blocks):
                self._pages.drop(cast("Iterable[PageNumber]", block))
            await asyncio.sleep(0)
