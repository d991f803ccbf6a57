"""Which pages of a reader hold the same blocks of files as which pages of a read snapshot. Pure.

A reader allocates the pages of new files itself, so its page numbers and the writer's differ more and more.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final

from db_instance.files.extents import Extent, Extents
from volume.ids import PageNumber

_FIRST: Final = itemgetter(0)


def common_runs(own: Extents, other: Extents, block_pages: int) -> Iterator[Extent]:
    """Compare two versions of a file. Yield runs of the first one's pages, each with its page in the second.

    A run has only whole blocks of the engine. A block that is in two extents, or partly in a hole, is left out.
    """
    for first, (page, length) in own:
        at, end = first, first + length
        while at < end:
            other_page, other_length = other.find(at)
            stop = min(end, at + other_length)
            begin = at + -at % block_pages
            if other_page and (count := stop - stop % block_pages - begin) > 0:
                yield Extent(page + begin - first, PageNumber(other_page + begin - at), count)
            at = stop


class SharedPages:
    """Maps a reader's page numbers to those of a read snapshot. A run's `block` is the reader's page number."""

    def __init__(self, runs: Iterable[Extent], block_pages: int = 1) -> None:
        self.runs: Final[list[Extent]] = []
        self._block_pages = block_pages
        end = 0
        for run in sorted(runs):
            # A page in two runs was freed and used again while they were collected. So it is in the overlay.
            if (overlap := end - run.block) > 0:
                skipped = overlap + -overlap % block_pages
                run = Extent(run.block + skipped, PageNumber(run.page + skipped), run.length - skipped)
            if run.length > 0:
                self.runs.append(run)
                end = run.block + run.length

    def _run_of(self, page: int) -> Extent | None:
        at = bisect_right(self.runs, page, key=_FIRST)
        return run if at and page < (run := self.runs[at - 1]).block + run.length else None

    def find(self, page: int) -> PageNumber:
        """Return the snapshot's page, or 0 if the page is not shared."""
        return PageNumber(run.page + page - run.block if (run := self._run_of(page)) else 0)

    def block_of(self, page: int) -> range:
        """Return the pages of the engine's block that contains this page; none if the page is not shared."""
        if (run := self._run_of(page)) is None:
            return range(0)
        first = page - (page - run.block) % self._block_pages
        return range(first, first + self._block_pages)

    def split(self, pages: range) -> Iterator[tuple[range, PageNumber]]:
        """Yield the parts of a run, each with its first page in the snapshot, or with 0 if it is not shared."""
        page, at = pages.start, max(0, bisect_right(self.runs, pages.start, key=_FIRST) - 1)
        while at < len(self.runs) and (run := self.runs[at]).block < pages.stop:
            if page < run.block:
                yield range(page, run.block), PageNumber(0)
                page = run.block
            if page < (stop := min(pages.stop, run.block + run.length)):
                yield range(page, stop), PageNumber(run.page + page - run.block)
                page = stop
            at += 1
        if page < pages.stop:
            yield range(page, pages.stop), PageNumber(0)

    def in_snapshot(self, pages: range) -> list[range]:
        """Return the snapshot's pages for the shared parts of a run."""
        return [range(first, first + len(part)) for part, first in self.split(pages) if first]
