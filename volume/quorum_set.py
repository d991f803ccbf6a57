"""The membership of a protection group, and its quorums during a membership change. Pure.

A group has six slots. Each slot has one voting member. While its segment is being replaced, the slot has a second
member, the replacement, which is being filled. Aurora requires 4/6 of ABCDEF and 4/6 of ABCDEG (Verbitski et al. 2018,
section 4). One rule covers this for any number of replacements at once:

    a slot has a record only when all its members have it; a slot without a voting member has none

Quorums count slots: four for a write, and three to promise a new epoch. A replacement does not vote until it has caught
up, so recovery reads only the voting members.

Invariants: every slot has one or two members, of which at most one votes and at most one is filling. No node hosts two
members.
"""

from collections.abc import Callable, Collection, Container, Mapping
from dataclasses import dataclass, field

from volume.ids import LSN_ZERO, Lsn
from volume.quorum import Quorum, group_complete_lsn, quorum_of


@dataclass(frozen=True, slots=True, order=True)
class Member:
    """A segment of a group: its slot, and the node that hosts it."""

    slot: int
    node: str
    address: str
    az: str
    filling: bool = False
    """True for a replacement that has not caught up yet, and does not vote."""


def membership_problem(members: Collection[Member]) -> str:
    """Return why these members do not form a valid group, or "" if they do."""
    copies = quorum_of(member.slot for member in members).copies
    if {member.slot for member in members} != set(range(copies)):
        return f"slots {sorted({member.slot for member in members})}: there are {copies}"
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
    """True while a segment is being replaced."""
    quorum: Quorum = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        assert not membership_problem(self.members), membership_problem(self.members)
        object.__setattr__(self, "is_changing", any(member.filling for member in self.members))
        object.__setattr__(self, "quorum", quorum_of(member.slot for member in self.members))

    def of(self, node: str) -> Member | None:
        """Return the member on this node, or None."""
        for member in self.members:
            if member.node == node:
                return member
        return None

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if not member.filling)

    def slots_where(self, done: Callable[[Member], bool]) -> set[int]:
        """Return the slots that have a voting member, and in which every member is `done`."""
        voting = {member.slot for member in self.voters}
        return voting - {member.slot for member in self.members if not done(member)}

    def count(self, nodes: Container[str]) -> int:
        """Count the slots that have a voting member, and all their members on these nodes."""
        if not self.is_changing:
            return sum([member.node in nodes for member in self.members])
        return len(self.slots_where(lambda member: member.node in nodes))

    def slot_lsns(self, scl_by_node: Mapping[str, Lsn]) -> list[Lsn]:
        """Return the LSN up to which each slot is complete: the lowest SCL of its members."""
        lsns = [LSN_ZERO] * self.quorum.copies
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
        """Return the PGCL: the highest LSN up to which four slots are complete."""
        return group_complete_lsn(self.slot_lsns(scl_by_node), self.quorum)
