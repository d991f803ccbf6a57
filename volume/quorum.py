"""Quorum arithmetic for one protection group, without I/O.

The quorum sizes are literals, because a formula would hide a wrong value. Assertions check the relations between them
on import.
"""

from collections.abc import Iterable
from typing import Final

from volume.ids import Lsn

COPIES: Final = 6
COPIES_PER_ZONE: Final = 2
WRITE_QUORUM: Final = 4
READ_QUORUM: Final = 3

# Every read quorum intersects every write quorum, so recovery sees each acknowledged record.
assert READ_QUORUM + WRITE_QUORUM > COPIES
# Any two write quorums intersect, so two writers cannot both succeed at one LSN.
assert WRITE_QUORUM + WRITE_QUORUM > COPIES
# A write quorum survives the loss of a zone. A read quorum survives the loss of a zone and one more copy.
assert COPIES - COPIES_PER_ZONE >= WRITE_QUORUM
assert COPIES - COPIES_PER_ZONE - 1 >= READ_QUORUM


def group_complete_lsn(segment_complete_lsn: Iterable[Lsn]) -> Lsn:
    """Return the PGCL: the highest LSN that a write quorum of segments has reached.

    A segment holds every record of its group up to its SCL, so the fourth highest of the six SCLs is the highest LSN
    that four segments share.
    """
    descending = sorted(segment_complete_lsn, reverse=True)
    assert len(descending) == COPIES
    return descending[WRITE_QUORUM - 1]
