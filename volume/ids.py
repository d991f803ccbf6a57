"""The nouns every service shares: where a byte of the volume lives, and when it was written.

A volume is cut into protection groups; a protection group is six segments, two in each of three
zones. Positions in the redo log are LSNs. These are plain integers at run time and distinct types
to the checker, so that an LSN can never be passed where a page number belongs.
"""

from dataclasses import dataclass
from typing import Final, NewType

Lsn = NewType("Lsn", int)
"""A position in the volume's one redo log. Grows by one for each record, never reused."""

PageNumber = NewType("PageNumber", int)
"""A page of the volume; the first one is 1. Storage knows a page by its group and a 32-bit number: see `page_base`."""

VolumeId = NewType("VolumeId", int)
MAIN_VOLUME: Final = "main"
"""The name of a cluster's first volume. A request that names no volume means this one."""

GroupId = NewType("GroupId", int)
"""A protection group: a fixed slice of the page space, numbered from 0."""


def group_of(page: PageNumber, pages_per_group: int) -> GroupId:
    """The protection group that the page is in. A volume grows by whole groups."""
    return GroupId((page - 1) // pages_per_group)


WIDE_FIRST: Final = PageNumber(1 << 31)
"""The first page beyond 8 TiB. Releases with 32-bit page numbers used only the pages below it."""


def page_base(group: GroupId, pages_per_group: int) -> int:
    """What an instance subtracts from the group's page numbers before it sends them, so that they fit into 32 bits.

    Groups beyond 8 TiB number their pages from 1. The others keep the volume's numbers, as in older releases.
    """
    pages_before = group * pages_per_group
    return pages_before if pages_before >= WIDE_FIRST else 0


Epoch = NewType("Epoch", int)
"""Grows each time a writer opens the volume. Storage refuses requests of an older epoch."""

LSN_ZERO: Final = Lsn(0)
"""The LSN before the first record. An empty segment reports it."""


@dataclass(frozen=True, slots=True, order=True)
class SegmentId:
    """One of the six copies of a protection group."""

    group: GroupId
    slot: int

    def __str__(self) -> str:
        return f"pg{self.group}/{'abcdef'[self.slot]}"
