"""The membership of a protection group, and its quorums during a membership change. Pure.

A group has six slots. Each slot has one voting member, and a member may hold several slots. While a slot moves to
another node, it has a second member. Aurora requires 4/6 of ABCDEF and 4/6 of ABCDEG (Verbitski et al. 2018,
section 4). One rule covers this for any number of slots at once:

    a slot has a record only when all its members have it; a slot without a voting member has none

Quorums count slots: four for a write, and three to promise a new epoch. The second member is usually a replacement,
which is being filled. It does not vote until it has caught up, so recovery reads only the voting members. When a group
gives up a copy, the second member is a voter of other slots, and recovery needs both. That is a handover.

Invariants: every slot has one or two members, of which at most one is filling. No node hosts two members.
"""

from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol, TypeVar

from volume.ids import LSN_ZERO, Lsn
from volume.quorum import SLOTS, group_complete_lsn


class Holder(Protocol):
    """What the quorum rules need to know of a member. The metadata has a class of its own for members."""

    @property
    def slot(self) -> int: ...
    @property
    def slots(self) -> tuple[int, ...]: ...
    @property
    def node(self) -> str: ...
    @property
    def filling(self) -> bool: ...


H = TypeVar("H", bound=Holder)


@dataclass(frozen=True, slots=True, order=True)
class Member:
    """A segment of a group: its slots, and the node that hosts it."""

    slot: int
    """The slot that names the segment. It never changes."""
    node: str
    address: str
    az: str
    filling: bool = False
    """True for a replacement that has not caught up yet, and does not vote."""
    more_slots: tuple[int, ...] = ()
    """The other slots that it holds, in a group with fewer than six copies."""

    @property
    def slots(self) -> tuple[int, ...]:
        return (self.slot, *self.more_slots)


def count_votes(members: Iterable[H], counts: Callable[[H], object]) -> int:
    """Count the slots that have a voter among these members, and in which each of these members `counts`."""
    have, lack = set[int](), set[int]()
    for member in members:
        if not counts(member):
            lack.update(member.slots)
        elif not member.filling:
            have.update(member.slots)
    return len(have - lack)


def copies_with(votes: int, voters: Sequence[H]) -> Sequence[H]:
    """Return the first of all voters of a group that have these votes together."""
    for count in range(1, len(voters)):
        if count_votes(voters, {*voters[:count]}.__contains__) >= votes:
            return voters[:count]
    return voters


class CopyCount(NamedTuple):
    """The state of a quorum for people, who count disks instead of votes."""

    available: int
    needed: int
    total: int


def count_copies(votes: int, members: Collection[H], is_available: Callable[[H], object]) -> CopyCount:
    """Count the copies of a group. `available` reaches `needed` exactly if the available voters have these votes.

    A replacement in slots without a voter counts as a copy that is unavailable.
    """
    voted = {slot for each in members if not each.filling for slot in each.slots}
    copies = [each for each in members if not each.filling or each.slot not in voted]
    available = [each for each in copies if not each.filling and is_available(each)]
    in_order = sorted(copies, key=lambda each: (each not in available, each.filling, len(each.slots)))
    as_voters = [Member(each.slot, each.node, "", "", more_slots=each.slots[1:]) for each in in_order]
    return CopyCount(len(available), len(copies_with(votes, as_voters)), len(copies))


def membership_problem(members: Collection[Holder]) -> str:
    """Return why these members do not form a valid group, or "" if they do."""
    slots = sorted(slot for member in members for slot in member.slots)
    if set(slots) != set(range(SLOTS)):
        return f"slots {sorted(set(slots))}: there are {SLOTS}"
    if len({member.node for member in members}) != len(members):
        return "a node holds two of its segments"
    filling = [slot for member in members if member.filling for slot in member.slots]
    if len(filling) != len(set(filling)):
        return "a slot has two members that fill"
    named = [member.slot for member in members if not member.filling]
    if len(named) != len(set(named)):
        return "a slot has two members that vote"
    if any(len(set(member.slots)) < len(member.slots) for member in members):
        return "a member holds a slot twice"
    if any(slots.count(slot) > 2 for slot in slots):
        return "a slot has three members"
    return ""


@dataclass(frozen=True, slots=True)
class QuorumSet:
    """The members of a group in one membership epoch."""

    epoch: int
    members: tuple[Member, ...]
    is_changing: bool = field(init=False, compare=False)
    """True while a slot moves to another node."""
    _nodes: tuple[str, ...] = field(init=False, compare=False, repr=False)
    """A node for each slot of each member, ordered by slot."""

    def __post_init__(self) -> None:
        assert not membership_problem(self.members), membership_problem(self.members)
        held = sorted((slot, member.node) for member in self.members for slot in member.slots)
        is_changing = len(held) > SLOTS or any(member.filling for member in self.members)
        object.__setattr__(self, "is_changing", is_changing)
        object.__setattr__(self, "_nodes", tuple(node for _, node in held))

    def of(self, node: str) -> Member | None:
        """Return the member on this node, or None."""
        for member in self.members:
            if member.node == node:
                return member
        return None

    @property
    def voters(self) -> tuple[Member, ...]:
        return tuple(member for member in self.members if not member.filling)

    def count(self, nodes: Container[str]) -> int:
        """Count the slots that have a voting member, and all their members on these nodes."""
        if not self.is_changing:
            return sum([node in nodes for node in self._nodes])
        return count_votes(self.members, lambda member: member.node in nodes)

    def own_votes(self, node: str) -> int:
        """Count the slots in which this node is the only voter."""
        return count_votes(self.voters, lambda member: member.node == node)

    def slot_lsns(self, scl_by_node: Mapping[str, Lsn]) -> list[Lsn]:
        """Return the LSN up to which each slot is complete: the lowest SCL of its members."""
        if not self.is_changing:
            return [scl_by_node.get(node, LSN_ZERO) for node in self._nodes]
        lsns = [LSN_ZERO] * SLOTS
        for member in self.voters:
            for slot in member.slots:
                lsns[slot] = scl_by_node.get(member.node, LSN_ZERO)
        for member in self.members:
            for slot in member.slots:
                lsns[slot] = min(lsns[slot], scl_by_node.get(member.node, LSN_ZERO))
        return lsns

    def complete_lsn(self, scl_by_node: Mapping[str, Lsn]) -> Lsn:
        """Return the PGCL: the highest LSN up to which four slots are complete."""
        return group_complete_lsn(self.slot_lsns(scl_by_node))
