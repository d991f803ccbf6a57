"""The inputs and the steps of a membership change, which repair_rules.py explains and plans. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from control_plane.probes.reports import MembershipAck
from control_plane.state.models.core import (
    Group,
    Node,
    NodeId,
    PlacedVolume,
    Reason,
    SlotHolder,
)
from control_plane.state.models.node_reports import SegmentReport
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.quorum import COPIES, READ_QUORUM

Key = tuple[VolumeId, GroupId, NodeId]


@dataclass(frozen=True, slots=True)
class Fence:
    """The highest SCL and epochs that a group's members had when they learned its membership epoch."""

    epoch: Epoch
    since_s: float
    """When enough members had first learned the epoch."""
    scl: Lsn
    timeline_epoch: Epoch
    promised: Epoch
    reached_by: frozenset[NodeId] = frozenset()
    """The voters that have all history, and have reached the previous fence of this epoch."""


@dataclass(frozen=True, slots=True)
class RepairInputs:
    """The observed state from which membership changes are planned."""

    now_s: float
    nodes: Sequence[Node]
    silent_s: Mapping[NodeId, float]
    """By node: the time since its last response, or since it was first polled."""
    reports: Mapping[Key, SegmentReport]
    """The newest report of each segment. It is stale if the node is unreachable now."""
    bad_since_s: Mapping[Key, float] = field(default_factory=dict)
    """By segment: since when every response of its node has shown the segment as failed or missing."""
    fences: Mapping[tuple[VolumeId, GroupId], Fence] = field(default_factory=dict)
    unfit: Collection[NodeId] = ()
    """Nodes whose log has failed, or that have never responded."""
    refusing: Collection[NodeId] = ()
    """Nodes that respond, but recently had no disk space to create or fill a segment."""
    irregular: Collection[Key] | None = None
    """The irregular segments to examine (irregular_groups.py). None means all segments."""
    steps_max: int | None = None
    """Planning stops after this many steps."""
    copies: int = COPIES
    """How many copies each group should have."""
    loss_accepted_s: Mapping[tuple[VolumeId, GroupId], float] = field(default_factory=dict)
    """By group: when the controller first saw its accepted loss."""


@dataclass(frozen=True, slots=True)
class _OfGroup:
    """The base of all steps: the protection group that a step applies to."""

    volume: PlacedVolume
    group: Group


@dataclass(frozen=True, slots=True)
class Begin(_OfGroup):
    """The step that starts to replace the segment in a slot."""

    slot: int
    target: NodeId
    reason: Reason
    why: str


@dataclass(frozen=True, slots=True)
class HandOver(_OfGroup):
    """The step that starts to give the slots of one voter to another, so that the group has one copy less."""

    giver: SlotHolder
    receiver: NodeId


@dataclass(frozen=True, slots=True)
class Tell(_OfGroup):
    """The step that sends a group's membership to its members."""

    awaited: Collection[NodeId] = ()
    """After an accepted loss: the remaining nodes. All of them must respond before anything is decided."""


@dataclass(frozen=True, slots=True)
class Finish(_OfGroup):
    """The step that makes a successor that has caught up the only member of its slots."""

    replacement: SlotHolder
    promised: Epoch
    awaited: Collection[NodeId] = ()
    """See Tell.awaited; for the membership that follows."""
    lease_left_s: float = 0.0
    """How long a lease from before the fence may still last.

    The replacement's node has not granted that lease, but it may be the only node to report it to a new
    writer.
    """


@dataclass(frozen=True, slots=True)
class Revert(_OfGroup):
    """The step that abandons a successor, and keeps the old member."""

    replacement: SlotHolder
    why: str


@dataclass(frozen=True, slots=True)
class Drop(_OfGroup):
    """The step that deletes the segment of a node that is no longer a member."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class EndLoss(_OfGroup):
    """The step that clears an accepted loss, because the group has a read quorum again."""


Step = Begin | HandOver | Tell | Finish | Revert | Drop | EndLoss


def fence_of(
    group: Group,
    acks: Mapping[NodeId, MembershipAck],
    before: Fence | None,
    now_s: float,
    awaited: Collection[NodeId] = (),
) -> Fence | None:
    """Compute the fence from the members' responses, or return None if too few have learned the epoch.

    After an accepted loss, all `awaited` nodes must have responded, so that no log is lost that only one of
    them has.
    """
    if before is not None and before.epoch != group.membership_epoch:
        before = None
    joined = {voter.node: acks[voter.node] for voter in group.voters if voter.node in acks}
    votes = group.votes(lambda voter: voter.node in acks)
    left = group.votes(lambda voter: voter.node in acks or voter.node in awaited)
    if votes < (min(READ_QUORUM, left) if group.loss_accepted and votes else READ_QUORUM):
        return before
    reached_by = frozenset(
        node
        for node, ack in joined.items()
        if before
        and ack.scl >= before.scl
        and ack.timeline_epoch >= before.timeline_epoch
        and not ack.lacks_history
    )
    return Fence(
        group.membership_epoch,
        before.since_s if before is not None else now_s,
        max(each.scl for each in joined.values()),
        max(each.timeline_epoch for each in joined.values()),
        max(each.promised for each in joined.values()),
        reached_by if group.handovers else frozenset(),
    )
