"""The identifiers that all services share: LSNs, pages, volumes, protection groups, segments and epochs.

A volume is divided into protection groups. A protection group has six segments, two in each of three availability
zones. The numeric identifiers are plain integers at run time and distinct types to the type checker, so an LSN cannot
be passed as a page number.

Only instances know page numbers of more than 32 bits. Wider numbers in records, layers and backups would
change every stored format, and make each record longer.
"""

from dataclasses import dataclass
from typing import Final, NewType

Lsn = NewType("Lsn", int)
"""A position in the volume's redo log. It increases by one for each record, and is never reused."""

PageNumber = NewType("PageNumber", int)
"""A page of the volume, numbered from 1. Storage identifies a page by its group and a 32-bit number: see `page_base`."""

VolumeId = NewType("VolumeId", int)
MAIN_VOLUME: Final = "main"
"""The name of a deployment's first volume, and the default for a request that names no volume."""

ZONE_NAMES: Final = ("az1", "az2", "az3")

GroupId = NewType("GroupId", int)
"""A protection group: a fixed slice of the page space, numbered from 0."""


def group_of(page: PageNumber, pages_per_group: int) -> GroupId:
    """Return the protection group that contains the page. A volume grows by whole groups."""
    return GroupId((page - 1) // pages_per_group)


WIDE_FIRST: Final = PageNumber(1 << 31)
"""The first page beyond 8 TiB. Releases with 32-bit page numbers used only the pages below it."""


def page_base(group: GroupId, pages_per_group: int) -> int:
    """Return the offset that an instance subtracts from the group's page numbers, so that they fit into 32 bits.

    Groups beyond 8 TiB number their pages from 1. The others keep the volume's numbers, as in older releases.
    """
    pages_before = group * pages_per_group
    return pages_before if pages_before >= WIDE_FIRST else 0


Epoch = NewType("Epoch", int)
"""The fencing token: it increases each time a writer opens the volume. Storage rejects requests of an older epoch."""

LSN_ZERO: Final = Lsn(0)
"""The LSN before the first record. An empty segment reports it."""


@dataclass(frozen=True, slots=True, order=True)
class SegmentId:
    """One of the six copies of a protection group."""

    group: GroupId
    slot: int

    def __str__(self) -> str:
        return f"pg{self.group}/{'abcdef'[self.slot]}"
