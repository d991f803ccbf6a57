"""Quorum arithmetic for one protection group, without I/O.

The quorum sizes are literals, because a formula would hide a wrong value. Assertions check the relations between them
on import.

A deployment has six copies, or one if its data is disposable. The metadata stores the choice, and all other processes
see it in the slots of a group, whose number never changes. Comments elsewhere describe six copies.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from volume.ids import Lsn

COPIES: Final = 6
COPIES_PER_ZONE: Final = 2
WRITE_QUORUM: Final = 4
READ_QUORUM: Final = 3
"""These four describe SIX_COPIES. Code that may run with one copy asks its group for the `Quorum`."""


class Quorum(NamedTuple):
    """How many copies a group has, in all and in one zone, and how many of them a write and a recovery need."""

    copies: int
    per_zone: int
    write: int
    read: int


SIX_COPIES: Final = Quorum(COPIES, COPIES_PER_ZONE, WRITE_QUORUM, READ_QUORUM)
ONE_COPY: Final = Quorum(1, 1, 1, 1)
QUORUMS: Final = {each.copies: each for each in (ONE_COPY, SIX_COPIES)}

# Every read quorum intersects every write quorum, so recovery sees each acknowledged record.
assert all(each.read + each.write > each.copies for each in QUORUMS.values())
# Any two write quorums intersect, so two writers cannot both succeed at one LSN.
assert all(each.write + each.write > each.copies for each in QUORUMS.values())
# A write quorum survives the loss of a zone. A read quorum survives the loss of a zone and one more copy.
assert COPIES - COPIES_PER_ZONE >= WRITE_QUORUM
assert COPIES - COPIES_PER_ZONE - 1 >= READ_QUORUM


def quorum_of(slots: Iterable[int]) -> Quorum:
    """Return the quorum of a group whose members hold these slots."""
    return ONE_COPY if set(slots) == {0} else SIX_COPIES


def one_copy_refusal(action: str) -> str:
    """Explain why a deployment with one copy refuses an action that involves another storage node."""
    return (
        f"cannot {action}: this deployment keeps one copy, on one storage node. To get six copies, back it up with"
        " `sixfold backups enable URL`, and run `sixfold restore --from URL --dir NEW_DIR NAME`"
    )


def group_complete_lsn(segment_complete_lsn: Iterable[Lsn], quorum: Quorum = SIX_COPIES) -> Lsn:
    """Return the PGCL: the highest LSN that a write quorum of segments has reached.

    A segment holds every record of its group up to its SCL, so the fourth highest of the six SCLs is the highest LSN
    that four segments share.
    """
    descending = sorted(segment_complete_lsn, reverse=True)
    assert len(descending) == quorum.copies
    return descending[quorum.write - 1]
