"""What the control plane knows about a cluster.

The first half of this file is kept in the metadata store. The second half, from Fill on, is what nodes and instances report
of themselves: it is only in memory.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NewType

from proto import instance_pb2
from volume.capacity import NO_CAPACITY, Capacity, Scaling
from volume.database import Database, EngineName
from volume.ids import LSN_ZERO, MAIN_VOLUME, Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.limits import MIB, TIER_USUAL
from volume.options import NO_OPTIONS, Options, Sibling
from volume.quorum import COPIES, WRITE_QUORUM
from volume.segment_state import SegmentState
from volume.timeline import Timeline
from volume.writer_group import Founding, GroupOrders

NodeId = NewType("NodeId", str)
"""The name of a storage node, as in `s1`."""

UNFINISHED: Final = "+"
"""Marks the name of a fork that a clone or a backtrack is making. Users cannot choose such a name."""

WINDOW_S: Final = 24 * 3600
"""How long a new volume keeps its history."""

RESTORING: Final = " (restoring)"
"""Ends the name of a volume that a restore prepares."""


@dataclass(frozen=True, slots=True)
class Node:
    """A storage node: where a segment may live."""

    id: NodeId
    az: str
    address: str
    draining: bool = False
    """Its segments are to be moved elsewhere, and none are placed on it."""
    machine: str = ""
    """The machine on which the control plane has placed it; empty on loopback, and if it was configured."""


@dataclass(frozen=True, slots=True)
class Instance:
    """A db instance: one of them writes the volume, all others read it."""

    id: str
    az: str
    address: str
    sql: str = ""
    """Where its engine listens."""
    tier: int = TIER_USUAL
    """0 to 15: when the writer is lost, the lowest tier takes over first."""
    cluster: str = MAIN_VOLUME
    """The cluster that it belongs to. A cluster has the name of its volume."""
    machine: str = ""
    """The machine on which the control plane has placed it; empty if it was configured."""
    engine: EngineName = EngineName.POSTGRES
    """That of its cluster."""
    restarts: int = 0
    """How often an operator has asked it to start its engine again."""
    is_new: bool = False
    """It was placed, and has not answered clients yet."""
    leaving: bool = False
    """It is being dropped."""
    scaled: bool = False
    """Scaling has added it, and may remove it."""
    dismissed_s: float = 0.0
    """Since then it gets no new connections, because scaling wants to remove it."""


@dataclass(frozen=True, slots=True)
class Profile:
    """What a cluster or snapshot has besides its volume. After a backtrack, the new volume has it."""

    is_cluster: bool = False
    """It is no snapshot, even without instances."""
    number: int = 0
    """Set by a backtrack: the id of the cluster's first volume."""
    created_s: float = 0.0
    moment_s: float = 0.0
    """Of a copy: the commit of its source that it begins after."""
    expires_s: float = 0.0
    """When it is deleted; 0: never."""
    port: int = 0
    """0: that of the first cluster."""
    options: Options = NO_OPTIONS
    stopped: bool = False
    halting: bool = False
    """Its processes must end, and may not have ended yet."""
    deleting: bool = False
    capacity: Capacity = NO_CAPACITY
    scaling: Scaling | None = None
    scaled_s: float = 0.0
    scaled_how: str = ""
    """When scaling took its last step, and which one."""
    paused: bool = False
    """Its instances do not run until a client comes."""
    paused_s: float = 0.0
    """When it last paused."""
    woken_s: float = 0.0
    woken_by: str = ""

    @property
    def runs(self) -> bool:
        return not (self.stopped or self.paused or self.halting or self.deleting)

    def is_over(self, now_s: float) -> bool:
        return self.deleting or 0 < self.expires_s <= now_s


NO_PROFILE: Final = Profile()


@dataclass(frozen=True, slots=True)
class Memo:
    """A Record of proto/clusters.proto, which explains the fields."""

    key: str
    json: str
    version: int = 0
    cluster: str = ""
    instance: str = ""


@dataclass(frozen=True, slots=True)
class Event:
    """As in proto/clusters.proto."""

    time_s: float
    kind: str
    subject: str
    category: str
    message: str


class Reason(StrEnum):
    """Why a segment is being replaced."""

    REPAIR = "repair"
    """It seems to be lost. If it comes back before the replacement is filled, it stays."""
    MOVE = "move"
    """It is well and moves to another node: its own node is drained, or the other one has more room."""


@dataclass(frozen=True, slots=True)
class SlotHolder:
    """A node that holds one of a group's six slots, or that is being filled to take the slot over.

    `created`: the node has confirmed that it has the segment. `reason`: set only while the node is being filled.
    """

    slot: int
    node: NodeId
    created: bool = False
    reason: Reason | None = None

    @property
    def filling(self) -> bool:
        return self.reason is not None


@dataclass(frozen=True, slots=True)
class Group:
    id: GroupId
    membership_epoch: Epoch
    members: tuple[SlotHolder, ...]
    loss_accepted: bool = False
    """An operator wants the group rebuilt from what is left of it, until a read quorum is there again."""
    inherited_end: Lsn | None = None
    """Of a fork's group: its last record that comes from the source. None: the group began empty."""

    @property
    def voters(self) -> tuple[SlotHolder, ...]:
        return tuple(member for member in self.members if not member.filling)

    @property
    def replacements(self) -> tuple[SlotHolder, ...]:
        return tuple(member for member in self.members if member.filling)

    def voter_of(self, slot: int) -> SlotHolder | None:
        return next((member for member in self.voters if member.slot == slot), None)

    @property
    def created_count(self) -> int:
        """How many of the six segments were made. A slot without a voter counts, too: its segment existed once."""
        return sum(member.created for member in self.voters) + COPIES - len(self.voters)

    def may_be_made(self, member: SlotHolder) -> bool:
        """May the node be asked to make this member's segment, which begins empty?

        Not if the member votes and four of the six segments exist. The group may have been written to since, and the
        segment may exist although we have not heard of it. If it was then lost, an empty one in its place would vote
        without the records that it has acknowledged. So a segment that is missing later is replaced and filled.
        """
        return not member.created and (member.filling or self.created_count < WRITE_QUORUM)


@dataclass(frozen=True, slots=True)
class Origin:
    """Where a fork comes from. It never changes, so segments that are made later begin in the same way."""

    source: VolumeId
    lsn: Lsn
    source_epoch: Epoch
    """The epoch of the source's timeline at the fork: segments with an older one may hold log that does not count."""
    timeline: Timeline
    """The fork's first timeline: that of the source, without anything that the source has written above `lsn`."""


@dataclass(frozen=True, slots=True)
class RestoreWish:
    """A new cluster from a backup: as of a time, a kept snapshot, or else the backup's end."""

    name: str
    url: str
    time_us: int | None = None
    snapshot: str = ""


@dataclass(frozen=True, slots=True)
class Restored:
    """Where a volume from a backup begins, and how far it is (restoring.py)."""

    wish: RestoreWish
    holder: str
    """Names the hold that keeps the backup's objects."""
    lsn: Lsn
    time_us: int
    problem: str = ""
    failed: bool = False
    complete: bool = False


@dataclass(frozen=True, slots=True)
class PlacedVolume:
    id: VolumeId
    name: str
    segment_size: int
    epoch: Epoch
    """The newest one granted; 0 before the first writer."""
    writer: str
    """The instance that this epoch was granted to; empty before the first writer."""
    groups: tuple[Group, ...]
    origin: Origin | None = None
    """Of a fork."""
    window_s: int = 0
    """How long it keeps its history, as far as the disks allow."""
    first_opened_us: int = 0
    """When a writer first opened it. Local caches tell it by this from another cluster's volume with the same id."""
    restored: Restored | None = None
    engine: EngineName = EngineName.POSTGRES

    @property
    def is_being_prepared(self) -> bool:
        return self.name.endswith(RESTORING)


def segments_by_node(volumes: Iterable[PlacedVolume]) -> Counter[NodeId]:
    """How many segments are placed on each node."""
    return Counter(member.node for volume in volumes for group in volume.groups for member in group.members)


@dataclass(frozen=True, slots=True)
class Past:
    """A volume that a cluster has used until it was backtracked."""

    volume: str
    cluster: str
    until_s: float


@dataclass(frozen=True, slots=True)
class Backup:
    """Where a cluster is backed up. The keys are in the keyring."""

    cluster: str
    identity: str
    """Tells the cluster's archives from all others. It stays while the backup is off."""
    url: str = ""
    on: bool = False
    bytes_per_s: int = 64 * MIB
    needs_from: int = 0
    """The archive needs nothing more of the cluster's volumes with a lower id."""
    keep_s: int = 7 * 24 * 3600
    """The retention period."""


@dataclass(frozen=True, slots=True)
class Appointment:
    """An instance was made the writer. The newest one of a volume counts; the others are its history."""

    term: int
    """Grows by one with each appointment."""
    writer: str
    reason: str
    """Why the writer before it was replaced."""
    lost_at_s: float
    """When clients lost the writer before it, in seconds since 1970."""
    served_at_s: float | None = None
    """When it first answered clients."""
    planned: bool = False
    """The writer before it was replaced on purpose."""


@dataclass(frozen=True, slots=True)
class GroupMember:
    """An instance that writes a volume of its own, as one of several writers."""

    id: str
    volume: str
    """The name of that volume. It is missing until the member has got its first copy."""
    address: str = ""
    """As in Peer."""
    counts: bool = False
    """It may have acknowledged transactions that no other member that counts has."""
    copied_at_s: float = 0.0
    """When its volume was last replaced because it could not catch up."""


@dataclass(frozen=True, slots=True)
class WriterGroup:
    """volume/writer_group.py explains the words."""

    members: tuple[GroupMember, ...]
    begun_s: float
    """When the group was made, or last backtracked."""
    generation: int
    founding: Founding | None = None


@dataclass(frozen=True, slots=True)
class Setup:
    """What all instances of a cluster apply to their engine."""

    options: Options = NO_OPTIONS
    siblings: tuple[Sibling, ...] = ()
    reached_at: tuple[str, ...] = ()
    capacity: Capacity = NO_CAPACITY


@dataclass(frozen=True, slots=True)
class ClusterOrders:
    """What every instance is told: who writes the volume."""

    term: int
    writer: Instance
    alone: bool
    """No other instance can answer as the writer any more."""
    renews: str
    """The reader whose turn it is to begin again on a new view."""
    database: Database
    writer_serves: bool = False
    group: GroupOrders | None = None
    setup: Setup = Setup()


@dataclass(frozen=True, slots=True)
class Fill:
    """How far a segment has got in copying a peer's layers."""

    source: str
    bytes_done: int
    bytes_total: int
    bytes_per_s: int


@dataclass(frozen=True, slots=True)
class SegmentReport:
    """What a storage node says of one segment."""

    volume: VolumeId
    id: SegmentId
    scl: Lsn
    known_vdl: Lsn
    promised_epoch: Epoch
    timeline_epoch: Epoch
    membership_epoch: Epoch
    state: SegmentState
    hot_bytes: int
    delta_layers: int
    image_layers: int
    layer_bytes: int
    fill: Fill | None = None
    retained_from: Lsn = LSN_ZERO
    """Its pages can be read as of this LSN and any later one."""
    shared_bytes: int = 0
    """Of layer_bytes: what segments of other volumes on the node use as well."""
    window_from: Lsn = LSN_ZERO
    """Where the volume's window begins, as the control plane last told the node."""
    hears_writer: bool = False
    """The volume's writer is connected there, and has a lease."""
    writer_is_overdue: bool = False
    """The writer is connected there, but has sent no beat for so long that its lease ends soon."""
    failure: str = ""
    """Why it has failed, if it has."""
    remote_bytes: int = 0
    remote_problem: str = ""
    remote_damaged: bool = False
    """Of a restore: what is still in the backup, why it does not come, and whether the reason is damage."""
    history_bytes: int = 0
    """Of layer_bytes: what only reads of the past search. Nodes of older releases report none."""

    @property
    def state_text(self) -> str:
        return f"failed: {self.failure}" if self.state.has_failed else self.state


@dataclass(frozen=True, slots=True)
class NodeReport:
    segments: tuple[SegmentReport, ...]
    free_bytes: int
    sync_us: int = 0
    """How long a sync of its disk takes lately."""
    failed: str = ""
    """Why its log has failed, if it has. It stays failed until the node is restarted."""
    clock_s: float = 0.0
    """Its machine's wall clock; 0 from an older release."""
    lacks_fast_path: bool = False


InstanceReport = instance_pb2.StatusReply
