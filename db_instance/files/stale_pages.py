"""Free pages that still hold content of deleted files. Pure.

Storage nodes keep this content until the writer zeroes the pages (db_instance/management/space_reclamation.py). The highest
pages come first: files take low pages, so new content may soon overwrite the old there.

A volume keeps its protection groups when they become empty. Such a group is six small files, so removing it
would save nothing, and every recovery would have to know that its log is not lost.
"""

from collections.abc import Iterable

from db_instance.files.pages import GROUP_PAGES, Run, split
from volume.ids import PageNumber


class StalePages:
    """A set of stale pages, as one bitmap for each group."""

    def __init__(self) -> None:
        self._bits: dict[int, int] = {}
        """By group: bit n stands for the group's page n."""

    def __bool__(self) -> bool:
        return bool(self._bits)

    def add(self, runs: Iterable[Run]) -> None:
        for run in runs:
            for group, first, count in split(run):
                self._bits[group] = self._bits.get(group, 0) | ((1 << count) - 1) << first

    def remove(self, group: int, first: int, count: int) -> None:
        """Remove pages of the group that a file has taken."""
        if group in self._bits:
            self._keep(group, self._bits[group] & ~(((1 << count) - 1) << first))

    def take(self, count: int) -> list[PageNumber]:
        """Take up to this many pages. The caller zeroes them."""
        taken: list[PageNumber] = []
        while self._bits and len(taken) < count:
            group = max(self._bits)
            bits = self._bits[group]
            end = bits.bit_length()
            first = max((~bits & ((1 << end) - 1)).bit_length(), end - count + len(taken))
            taken += [PageNumber(group * GROUP_PAGES + page) for page in range(first, end)]
            self._keep(group, bits & ((1 << first) - 1))
        return taken

    def _keep(self, group: int, bits: int) -> None:
        if bits:
            self._bits[group] = bits
        else:
            del self._bits[group]
