"""Finds the parts of a reader's files whose bytes a rebase may change. Pure.

A page keeps its bytes if it is not in the overlay, has the same number in both snapshots, and has no log record between
them. So does a page that the new snapshot does not share, because it is copied to the overlay.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final

from db_instance.files.extents import Extents
from db_instance.files.pages import PAGE
from db_instance.overlay.shared import SharedPages

_LISTED_SHARE_MAX: Final = 0.25
"""If more of a run's pages differ, all of them count as different. Listing them would cost more than it saves."""


class Differences:
    """The differences between a marked overlay and a newer snapshot."""

    def __init__(self, old: SharedPages, in_overlay: Iterable[int], changed: Iterable[int] | None) -> None:
        """`changed` are the volume's pages with a record between the snapshots; None if they are unknown."""
        self._old = old
        self._in_overlay = sorted(in_overlay) if changed is not None else []
        self._changed = sorted(changed) if changed is not None else None

    def in_file(self, extents: Extents, new: SharedPages, block_bytes: int) -> Iterator[tuple[int, int]]:
        """Yield the first byte and the end of each part, in whole blocks. Parts may overlap."""
        for first, (page, length) in extents:
            for run, in_new in new.split(range(page, page + length)):
                for part in self._in_run(run, in_new - run.start) if in_new else ():
                    start, end = (first + part.start - page) * PAGE, (first + part.stop - page) * PAGE
                    yield start - start % block_bytes, end + -end % block_bytes

    def _in_run(self, run: range, shift: int) -> Iterator[range]:
        """`shift` leads from the reader's page numbers to those of the new snapshot."""
        for part, in_old in self._old.split(run):
            if self._changed is None or in_old != part.start + shift:
                yield part
                continue
            own = _between(self._in_overlay, part.start, part.stop)
            changed = _between(self._changed, in_old, in_old + len(part))
            if max(len(own), len(changed)) > _LISTED_SHARE_MAX * len(part):
                yield part
            else:
                yield from (range(page, page + 1) for page in {*own, *(each - shift for each in changed)})


def _between(pages: list[int], start: int, end: int) -> list[int]:
    return pages[bisect_left(pages, start) : bisect_left(pages, end)]
