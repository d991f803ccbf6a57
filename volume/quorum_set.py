"""The members of a protection group, and what counts as a quorum while segments are being replaced. Pure.

A group has six slots. Each slot has one member that votes. While its segment is being replaced, the slot has a
second member, the replacement, which is being filled. Aurora asks for 4/6 of ABCDEF and 4/6 of ABCDEG (Verbitski
et al. 2018, section 4). One rule covers this for any number of replacements at once:

    a slot has a record only when all its members have it; a slot without a voting member has none

Quorums count slots: four to write, three to promise. A replacement has no vote until it is complete, so recovery
asks only voting members what they hold.

Invariants: every slot has one member or two, never two that vote, never two that fill; no node twice.
"""

from collections.abc import Callable, Collection, Container, Mapping
from dataclasses import dataclass, field

from volume.ids import LSN_ZERO, Lsn
from volume.quorum import COPIES, group_complete_lsn


@dataclass(frozen=True, slots=True, order=True)
class Member:
    """A segment of a group: its slot, and the node that hosts it."""

    slot: int
    node: str
    address: str
    az: str
    filling: bool = False
    """A replacement that is not complete yet, and has no vote."""


def problem_with(members: Collection[Member]) -> str:
    """Why these members do not form a group; empty if they do."""
    if {member.slot for member in members} != set(range(COPIES)):
        return f"slots {sorted({member.slot for member in members})}: there are {COPIES}"
    if len({member.node for member in members}) != len(members):
        return "a node holds two of its segments"
    for kind in (True, False):
        slots = [member.slot for member in members if member.filling is kind]
        if len(slots) != len(set(slots)):
            return f"a slot has two members that {'fill' if kind else 'vote'}"
    return ""


@dataclass(frozen=True, slots=True)
class QuorumSet:
    """The members of a group in one membership epoch."""

    epoch: int
    members: tuple[Member, ...]
    is_changing: bool = field(init=False, compare=False)
    """Is a segment being replaced?"""

    def __post_init__(self) -> None:
        assert not problem_with(self.members), problem_with(self.members)
        object.__setattr__(self, "is_changing", any(member.filling for member in self.members))

    def of(self, node: str) -> Member | None:
        """The member on this node; None if the node has none."""
        return next((member for member in self.members if member.node == node), None)

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if not member.filling)

    def slots_where(self, done: Callable[[Member], bool]) -> set[int]:
        """The slots that have a voting member, and in which every member is `done`."""
        voting = {member.slot for member in self.voters}
        return voting - {member.slot for member in self.members if not done(member)}

    def count(self, nodes: Container[str]) -> int:
        """The number of slots that have all their members on these nodes."""
        return len(self.slots_where(lambda member: member.node in nodes))

    def slot_lsns(self, scl_by_node: Mapping[str, Lsn]) -> list[Lsn]:
        """For each slot, the LSN up to which it is complete."""
        lsns = [LSN_ZERO] * COPIES
        if not self.is_changing:
            for member in self.members:
                lsns[member.slot] = scl_by_node.get(member.node, LSN_ZERO)
            return lsns
        for member in self.voters:
            lsns[member.slot] = scl_by_node.get(member.node, LSN_ZERO)
        for member in self.members:
            lsns[member.slot] = min(lsns[member.slot], scl_by_node.get(member.node, LSN_ZERO))
        return lsns

    def complete_lsn(self, scl_by_node: Mapping[str, Lsn]) -> Lsn:
        """The PGCL: four slots are complete up to here."""
        return group_complete_lsn(self.slot_lsns(scl_by_node))
