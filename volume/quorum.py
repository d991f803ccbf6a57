"""Quorum arithmetic for one protection group, without I/O.

A group always has six slots, and each slot is one vote. A copy is one node's segment, and holds one or more slots: one
if the deployment keeps six copies, two with three copies, and all six with one. So the quorums and their proofs are the
same for every number of copies. Comments elsewhere describe six copies, where a segment is a vote.

The quorum sizes are literals, because a formula would hide a wrong value. Assertions check the relations between them
on import.
"""

from collections.abc import Iterable
from typing import Final

from volume.ids import Lsn

SLOTS: Final = 6
SLOTS_PER_ZONE: Final = 2
WRITE_QUORUM: Final = 4
READ_QUORUM: Final = 3
"""These four count votes."""

COPIES: Final = 6
COPIES_PER_ZONE: Final = 2
"""The default, which is also the most."""

COPY_CHOICES: Final = (1, 3, COPIES)

# Every read quorum intersects every write quorum, so recovery sees each acknowledged record.
assert READ_QUORUM + WRITE_QUORUM > SLOTS
# Any two write quorums intersect, so two writers cannot both succeed at one LSN.
assert WRITE_QUORUM + WRITE_QUORUM > SLOTS
# A write quorum survives the loss of a zone. A read quorum survives the loss of a zone and one more vote.
assert SLOTS - SLOTS_PER_ZONE >= WRITE_QUORUM
assert SLOTS - SLOTS_PER_ZONE - 1 >= READ_QUORUM
assert all(SLOTS % each == 0 for each in COPY_CHOICES)


def copies_per_zone(copies: int) -> int:
    """Return how many copies a zone has, if it has any."""
    return COPIES_PER_ZONE if copies == COPIES else 1


def one_copy_refusal(action: str) -> str:
    """Explain why a deployment with one copy refuses an action that involves another storage node."""
    return (
        f"cannot {action}: this deployment keeps one copy, on one storage node. Run `sixfold nodes set --copies 3`"
        " or `--copies 6` first"
    )


def group_complete_lsn(slot_complete_lsn: Iterable[Lsn]) -> Lsn:
    """Return the PGCL: the highest LSN that a write quorum of slots has reached.

    A segment holds every record of its group up to its SCL, so the fourth highest of the six SCLs is the highest LSN
    that four slots share.
    """
    descending = sorted(slot_complete_lsn, reverse=True)
    assert len(descending) == SLOTS
    return descending[WRITE_QUORUM - 1]
