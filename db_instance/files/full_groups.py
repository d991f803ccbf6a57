"""Which bitmap groups have no free page. Pure.

A volume of 128 TiB has a million bitmap pages. Those of full groups are all alike, so they are not kept in memory. A volume
beyond 8 TiB also stores this table, so that a new instance need not read them either.

The table is the 256 pages of TABLE. Its byte n is 1 if group n is full, and 0 if the group's bitmap must be read. The commit
that frees a page of a full group also clears its byte.
"""

from typing import Final

from db_instance.files.pages import GROUP_PAGES, PAGE, TEMPORARY_FIRST, Pages, Run, get_all
from volume.errors import CorruptPage
from volume.ids import WIDE_FIRST, PageNumber

TABLE: Final = Run(PageNumber(WIDE_FIRST + 4), TEMPORARY_FIRST // GROUP_PAGES // PAGE)
"""The table's pages, after the first bitmap beyond 8 TiB. No volume of format 1 uses them."""


class FullGroups:
    """The set of the groups that are known to be full."""

    def __init__(self) -> None:
        self.is_loaded = False
        self._flags = bytearray()
        self._changed: set[int] = set()
        """The indexes of the table's pages that differ from the stored ones."""

    def __contains__(self, group: int) -> bool:
        return group < len(self._flags) and self._flags[group] == 1

    @property
    def count(self) -> int:
        return self._flags.count(1)

    @property
    def last_page(self) -> PageNumber:
        """The last page of the highest full group; 0 if no group is full."""
        return PageNumber(max(0, (self._flags.rfind(1) + 1) * GROUP_PAGES - 1))

    def skip(self, group: int) -> int:
        """Return the first group from this one on that is not known to be full."""
        found = self._flags.find(0, group)
        return max(group, len(self._flags)) if found < 0 else found

    def mark(self, group: int, *, is_full: bool) -> None:
        if (group in self) != is_full:
            self._flags += bytes(max(0, group + 1 - len(self._flags)))
            self._flags[group] = is_full
            self._changed.add(group // PAGE)

    def load(self, pages: Pages) -> None:
        """Add the groups of the stored table. Raises PagesMissing."""
        stored = b"".join(get_all(pages, [PageNumber(page) for page in range(TABLE.page, TABLE.end)]))
        if stored.translate(None, b"\0\1"):
            raise CorruptPage("read the table of full groups: a byte is neither 0 nor 1")
        both = int.from_bytes(stored, "little") | int.from_bytes(self._flags, "little")
        self._flags = bytearray(both.to_bytes(len(stored), "little"))
        self.is_loaded = True

    def take(self) -> dict[PageNumber, bytes]:
        """Return the table's pages that have changed since the last call. Load the table first."""
        assert self.is_loaded
        flags, changed, self._changed = self._flags, sorted(self._changed), set()
        return {PageNumber(TABLE.page + at): bytes(flags[at * PAGE : (at + 1) * PAGE]) for at in changed}
