"""The allocation policy: runs of free pages in memory, and which of them a file gets. Pure.

Files get low pages, so that the end of the volume becomes empty when data is deleted. A growing file gets the pages
after its last one, of which some are reserved for it. If they are taken, it continues in a long run. So a scan of
the file reads neighbouring pages.

The volume's first pages are for inodes. An inode cannot move, since its page is its number. Behind a large table,
it would keep the high-water mark up after the table is dropped.
"""

from bisect import bisect_right
from operator import itemgetter
from typing import Final

from db_instance.files.pages import Run
from volume.ids import PageNumber

_LONG: Final = 64
"""A run of this many pages, 256 KiB, counts as long. This many are also reserved for a growing file."""

_FOR_INODES: Final = 4096
"""Pages below this one, 16 MiB, are for allocations of a single page, such as an inode."""

_RESERVED_MAX: Final = 64
"""How many growing files have reserved pages."""

_TRIES: Final = 64
"""How many runs an allocation examines before it takes a long one."""

ABOVE_ALL_PAGES: Final = 1 << 62

_PAGE: Final = itemgetter(0)


class FreeRuns:
    """A sorted list of free runs, with reservations for growing files."""

    def __init__(self) -> None:
        self._runs: list[Run] = []
        """The runs in ascending order. Adjacent ones are merged."""
        self._reserved: dict[int, int] = {}
        """The runs that are reserved for growing files: the number of pages, by the first page."""
        self._long_from = 0
        """No long run begins below this page."""

    def add(self, run: Run) -> None:
        page, length = run
        runs = self._runs
        at = bisect_right(runs, page, key=_PAGE)
        if at < len(runs) and runs[at].page == page + length:
            length += runs.pop(at).length
        if at and runs[at - 1].end == page:
            at -= 1
            page, before = runs.pop(at)
            length += before
        runs.insert(at, Run(page, length))
        if length >= _LONG:
            self._long_from = min(self._long_from, page)

    def take(self, count: int, near: int = 0) -> list[Run]:
        """Take this many pages, which must be free. A growing file passes the page after its last one as `near`, and gets
        that page if it is free."""
        if count == 1 and not near and self._runs:
            return [self._take_lowest()]
        found = []
        self._unreserve(near)
        page = near
        while count:
            run = self._take(count, page)
            found.append(run)
            count -= run.length
            page = run.page + run.length
        if near:
            self._reserve(page)
        return found

    def _take_lowest(self) -> Run:
        page, length = self._runs[0]
        if length > 1:
            self._runs[0] = Run(PageNumber(page + 1), length - 1)
        else:
            del self._runs[0]
        return Run(page, 1)

    def _take(self, wanted: int, near: int) -> Run:
        if not self._runs:
            for page in list(self._reserved):
                self._unreserve(page)
        at = self._find(near)
        if at is None:
            near = self._choose(_LONG if near else wanted)
            at = self._run_at(near)
        return self._cut_out(at, near, wanted)

    def _find(self, page: int) -> int | None:
        """Return the index of the run that contains this page."""
        at = bisect_right(self._runs, page, key=_PAGE) - 1
        return at if at >= 0 and page < self._runs[at].end else None

    def _choose(self, wanted: int) -> int:
        """Return the first page of a run that is long enough, or else of the longest among the first runs."""
        runs = self._runs
        if wanted == 1:
            return runs[0].page
        first = self._run_at(_FOR_INODES)
        for run in runs[first : first + _TRIES]:
            page = max(run.page, _FOR_INODES)
            if run.end >= page + min(wanted, _LONG):
                return page
        page = self.first_long_page()
        if page == ABOVE_ALL_PAGES:
            return max(runs[:_TRIES], key=itemgetter(1)).page
        return page

    def first_long_page(self) -> int:
        """Return the first page that a large file would get; ABOVE_ALL_PAGES if there is no long run."""
        runs = self._runs
        at = self._run_at(self._long_from)
        while at < len(runs) and runs[at].end < max(runs[at].page, _FOR_INODES) + _LONG:
            at += 1
        self._long_from = runs[at].page if at < len(runs) else ABOVE_ALL_PAGES
        return max(self._long_from, _FOR_INODES)

    def _run_at(self, page: int) -> int:
        """Return the index of the last run that begins at or below this page, or 0."""
        return max(0, bisect_right(self._runs, page, key=_PAGE) - 1)

    def _cut_out(self, at: int, page: int, wanted: int) -> Run:
        """Take pages out of a run, from this page on."""
        start, end = self._runs[at].page, self._runs[at].end
        taken = min(wanted, end - page)
        rest = Run(start, page - start), Run(PageNumber(page + taken), end - page - taken)
        self._runs[at : at + 1] = [run for run in rest if run.length]
        return Run(PageNumber(page), taken)

    def _reserve(self, page: int) -> None:
        at = self._find(page)
        if at is None:
            return
        self._reserved[page] = self._cut_out(at, page, _LONG).length
        if len(self._reserved) > _RESERVED_MAX:
            self._unreserve(next(iter(self._reserved)))

    def _unreserve(self, page: int) -> None:
        if page in self._reserved:
            self.add(Run(PageNumber(page), self._reserved.pop(page)))
