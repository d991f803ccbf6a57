"""Reads pages from the local cache of a sibling: another instance on this machine, such as a clone's source.

The sibling takes no part in this, and may overwrite or delete its files at any time. Its saved index stays true, and
is validated like the instance's own. A page that no longer has its hash comes from storage.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from operator import sub
from typing import Final, cast

from runtime.logs import get_logger
from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume_client.local.files import CacheFiles, SiblingFiles
from volume_client.local.index import CacheIndex, decode_label
from volume_client.local.lineage import NO_STAMP, Lineage, common_state
from volume_client.local.old_versions import read_versions
from volume_client.local.source import CacheSource
from volume_client.local.tracking import TrackedChanges
from volume_client.versions import Version, Versions

events = get_logger("volume_client.local_cache")

_BORROW_S: Final = 600.0
"""After this time, the instance has cached what it uses, and frees the memory of the sibling's index."""

_ATTEMPTS_MAX: Final = 4
"""How many siblings are tried. The labels do not show which of them belong to a copy of the deployment."""

_WAITS_MAX: Final = 8
"""How often one read waits for the disk. One request to storage is faster for the remaining pages."""

_SHORT_RUN_PAGES: Final = 8
"""For runs of up to this mean length, C's work for each page costs less than Python's for each run."""


def _are_scattered(pages: Sequence[int]) -> bool:
    runs = len(pages) - list(map(sub, pages[1:], pages)).count(1)
    return runs > 1 and len(pages) <= _SHORT_RUN_PAGES * runs


def choose_sibling(siblings: Sequence[SiblingFiles], now: Lineage, above: Lsn) -> SiblingFiles | None:
    """Return the most recent of the large caches that share this history beyond an LSN."""
    related = []
    for each in siblings:
        stamp, pages = decode_label(each.label)
        if (common := common_state([stamp], now)) and common.lsn > above:
            related.append((common.lsn, pages, each))
    most = max((pages for _, pages, _ in related), default=0)
    large = [each for each in related if 2 * each[1] >= most]
    return max(large, key=lambda each: each[:2])[2] if large else None


class BorrowedPages:
    """The pages in a sibling's cache that are current in one volume or read snapshot."""

    def __init__(self, committed: set[PageNumber] | None = None) -> None:
        """`committed` has the pages of all commits since the volume was opened. Without it, nothing is borrowed."""
        self.index = CacheIndex(1)
        self._files: SiblingFiles | None = None
        self._committed = committed
        """Until the index is validated: the pages that commits have changed."""

    def forget(self, pages: Iterable[PageNumber]) -> None:
        """Invalidate these pages, because a commit changes them."""
        if self._committed is not None:
            self._committed.update(pages)
        elif self._files is not None:
            self.index.forget(pages)

    async def run(self, own: CacheFiles, source: CacheSource, above: Lsn) -> None:
        """Use a sibling's pages for a while, if they are newer than this LSN."""
        try:
            siblings = list(await own.siblings())
            for _ in range(_ATTEMPTS_MAX):
                if self._committed is None or not (
                    files := choose_sibling(siblings, source.lineage(), above)
                ):
                    break
                if await self._open(files, source):
                    events.info("local_cache.borrows", pages=self.index.count)
                    await asyncio.sleep(_BORROW_S)
                    break
                siblings.remove(files)
        except OSError:
            pass  # the sibling reports its own disk
        except Exception as error:
            events.error("local_cache.bug", exc_info=error)
        self.stop()

    async def _open(self, files: SiblingFiles, source: CacheSource) -> bool:
        index, stamp = CacheIndex.decode(await files.open())
        if not await source.validate(index, [stamp], TrackedChanges(NO_STAMP)) or self._committed is None:
            return False
        index.forget(self._committed)
        self.index, self._files, self._committed = index, files, None
        return True

    def stop(self) -> None:
        self.index, self._files, self._committed = CacheIndex(1), None, None

    def scattered_now(self, pages: Sequence[PageNumber]) -> dict[PageNumber, Version]:
        """If the ascending pages form short runs, return those that need no wait. They are current and durable."""
        if self._files is None or not _are_scattered(listed := self.index.among(pages)):
            return {}
        lent = self.index.lend()._replace(file=self._files.lent)
        found = read_versions(listed, self.index, lent, self._files.read_now)
        return cast("dict[PageNumber, Version]", found)

    async def read(self, pages: Iterable[PageNumber], found: Callable[[range, Versions], None]) -> None:
        """Call `found` for runs among these ascending pages. Each run is current and durable during its call."""
        if (files := self._files) is None:
            return
        index, waits = self.index, 0

        def place(run: range) -> tuple[int, int]:
            return index.offset_of(run.start), len(run) * PAGE_SIZE_BYTES

        def take(run: range, data: bytes) -> bool:
            for part, versions in self.index.verified_parts(run, data) if data else ():
                found(part, versions)
            return bool(data)

        # The first `read` begins to load what `read_now` has lacked, so the disk works on all runs at once.
        late = [
            run for run in index.runs_of(index.among(pages)) if not take(run, files.read_now(*place(run)))
        ]
        try:
            for run in reversed(late):
                if take(run, files.read_now(*place(run))) or (waits := waits + 1) > _WAITS_MAX:
                    continue
                if not take(run, await files.read(*place(run))):
                    index.forget(run)
        except OSError:
            self.stop()
