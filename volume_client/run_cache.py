"""The part of the page cache that scans use: runs of adjacent pages, each in one buffer. Pure.

A run is registered when it is requested, and runs never overlap. Its buffer is immutable. A commit marks a page as
stale instead, even while the run is in flight. Every page that is not stale therefore has its newest committed content.
"""

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from volume.limits import PAGE_SIZE_BYTES
from volume_client.versions import Version, Versions


@dataclass(slots=True, eq=False)
class CachedRun:
    """Adjacent pages of one group that are in memory, or in flight."""

    pages: range
    stale: set[int]
    versions: Versions | None = None
    waiters: list[Callable[[], None]] | None = field(default_factory=list)
    """The callbacks that wait for the run. None once it has arrived, or its read has failed."""


class RunCache:
    """The cached runs, indexed by their first page and evicted in FIFO order."""

    def __init__(self) -> None:
        self.size_pages = 0
        """The total size of the runs that have arrived."""
        self._by_first: Final[dict[int, CachedRun]] = {}
        self._firsts: Final[list[int]] = []
        """The first pages of the runs, ascending."""
        self.arrived: deque[tuple[int, CachedRun]] = deque()
        """The runs that have arrived, oldest first, each with its arrival time on the caller's clock."""

    def lend(self) -> tuple[Sequence[int], Mapping[int, CachedRun]]:
        """Return the ascending first pages, and the run of each, for native/instance/table_misses.c. They stay current."""
        return self._firsts, self._by_first

    def find(self, page: int) -> CachedRun | None:
        at = bisect_right(self._firsts, page)
        return run if at and page in (run := self._by_first[self._firsts[at - 1]]).pages else None

    def split(self, pages: range) -> list[CachedRun | range]:
        """Return the runs that overlap these pages, and the gaps between them, in ascending order."""
        parts: list[CachedRun | range] = []
        page, firsts = pages.start, self._firsts
        for first in firsts[max(0, bisect_right(firsts, page) - 1) : bisect_left(firsts, pages.stop)]:
            run = self._by_first[first]
            if first > page:
                parts.append(range(page, first))
            if run.pages.stop > page:
                parts.append(run)
                page = run.pages.stop
        if page < pages.stop:
            parts.append(range(page, pages.stop))
        return parts

    def get(self, page: int) -> Version | None:
        run = self.find(page)
        if run is None or run.versions is None or page in run.stale:
            return None
        return run.versions[page - run.pages.start]

    def get_run(self, pages: range) -> bytes | memoryview | None:
        """Return the content of adjacent pages if all have arrived and none is stale, or else None."""
        pieces, page = [], pages.start
        while page < pages.stop:
            run = self.find(page)
            if run is None or run.versions is None or (run.stale and not run.stale.isdisjoint(pages)):
                return None
            start, stop = page - run.pages.start, pages.stop - run.pages.start
            pieces.append(memoryview(run.versions.data)[start * PAGE_SIZE_BYTES : stop * PAGE_SIZE_BYTES])
            page = run.pages.stop
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def overlaps(self, pages: Iterable[int]) -> Iterator[tuple[CachedRun, list[int]]]:
        """Yield the runs that have some of these pages, each with those. It costs one search for each run or gap."""
        firsts, at = self._firsts, 0
        ascending = sorted(pages) if firsts else []
        while at < len(ascending):
            if run := self.find(ascending[at]):
                yield run, ascending[at : (at := bisect_left(ascending, run.pages.stop, at))]
            elif (following := bisect_right(firsts, ascending[at])) < len(firsts):
                at = bisect_left(ascending, firsts[following], at)
            else:
                return

    def mark_stale(self, pages: Iterable[int]) -> None:
        for run, some in self.overlaps(pages):
            run.stale.update(some)

    def add(self, run: CachedRun) -> None:
        """Register a run, which must not overlap another one."""
        self._by_first[run.pages.start] = run
        insort(self._firsts, run.pages.start)

    def fill(self, run: CachedRun, versions: Versions, time: int) -> None:
        run.versions = versions
        self.arrived.append((time, run))
        self.size_pages += len(run.pages)

    def remove(self, run: CachedRun) -> None:
        """Remove a run that was not filled."""
        del self._by_first[run.pages.start]
        del self._firsts[bisect_left(self._firsts, run.pages.start)]

    def drop_oldest(self) -> None:
        _, run = self.arrived.popleft()
        self.size_pages -= len(run.pages)
        run.versions = None
        self.remove(run)
