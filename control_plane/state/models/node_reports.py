"""What storage nodes report about themselves. It is kept only in memory. Pure.

A node sends only the segments that have changed, and a new report shares all that is unchanged with the previous one.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Final, NamedTuple, TypeVar

from control_plane.state.models.history import LAYERS_MAX
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.segment_state import SegmentState

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Fill:
    """A segment's progress in copying a peer's layers."""

    source: str
    bytes_done: int
    bytes_total: int
    bytes_per_s: int


@dataclass(slots=True)
class SegmentReport:
    """A storage node's report on one segment. It never changes, but a frozen class is much slower to construct."""

    volume: VolumeId
    id: SegmentId
    scl: Lsn
    known_vdl: Lsn
    promised_epoch: Epoch
    timeline_epoch: Epoch
    """These three may be outdated for an idle segment in the state OK."""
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
    """The part of `layer_bytes` that is shared with segments of other volumes on the node."""
    failure: str = ""
    """Why it has failed, if it has."""
    remote_bytes: int = 0
    remote_problem: str = ""
    remote_damaged: bool = False
    """During a restore: the bytes still in the backup, why fetching fails, and whether they are corrupt."""
    history_bytes: int = 0
    """The part of `layer_bytes` that only reads of the past need."""

    @property
    def state_text(self) -> str:
        return f"failed: {self.failure}" if self.state.has_failed else self.state


class Sizes(NamedTuple):
    """The sums of these fields of SegmentReport."""

    hot_bytes: int = 0
    layer_bytes: int = 0
    shared_bytes: int = 0
    history_bytes: int = 0
    remote_bytes: int = 0


@dataclass(frozen=True)
class VolumeReport:
    """A storage node's report on its segments of one volume."""

    segments: Mapping[GroupId, SegmentReport] = field(default_factory=dict)
    healthy: Mapping[GroupId, Epoch] = field(default_factory=dict)
    """The membership epochs of the segments in the state OK."""
    troubled: Mapping[GroupId, SegmentReport] = field(default_factory=dict)
    """The segments in other states, and those that cannot fetch from a backup."""
    retained_from: Mapping[GroupId, Lsn] = field(default_factory=dict)
    crowded: Mapping[GroupId, bool] = field(default_factory=dict)
    """The segments with more than LAYERS_MAX layers."""
    known_vdl: Lsn = LSN_ZERO
    """The highest one of any segment."""
    window_from: Lsn | None = None
    """Where the retention window starts; None unless the control plane has told all segments."""
    hears_writer: bool = False
    """The volume's writer is connected to the node, and has a lease."""
    writer_is_overdue: bool = False
    """The writer is connected, but its heartbeat is so late that its lease expires soon."""
    sizes: Sizes = field(default_factory=Sizes)

    def updated(self, changes: Mapping[GroupId, SegmentReport | None]) -> "VolumeReport":
        """Return the report with these changes. None drops a segment."""
        items, ok = changes.items(), SegmentState.OK
        healthy = {id: it.membership_epoch if it and it.state is ok else None for id, it in items}
        troubled = {id: it if it and (it.state is not ok or it.remote_problem) else None for id, it in items}
        crowded = {id: (it and it.delta_layers + it.image_layers > LAYERS_MAX) or None for id, it in items}
        segments = _updated(self.segments, changes)
        old, new = list(filter(None, map(self.segments.get, changes))), list(filter(None, changes.values()))
        sizes = (
            of(self.sizes) - sum(map(of, old)) + sum(map(of, new)) for of in map(attrgetter, Sizes._fields)
        )
        vdl = max(map(attrgetter("known_vdl"), new), default=LSN_ZERO)
        if vdl < self.known_vdl and all(it.known_vdl < self.known_vdl for it in old):
            vdl = self.known_vdl
        elif vdl < self.known_vdl:
            vdl = max(map(attrgetter("known_vdl"), segments.values()), default=LSN_ZERO)
        return replace(
            self,
            segments=segments,
            healthy=_updated(self.healthy, healthy),
            troubled=_updated(self.troubled, troubled),
            retained_from=_updated(
                self.retained_from, {id: it.retained_from if it else None for id, it in items}
            ),
            crowded=_updated(self.crowded, crowded),
            known_vdl=vdl,
            sizes=Sizes(*sizes),
        )


NO_SEGMENTS: Final = VolumeReport()


def _updated(old: Mapping[GroupId, T], changes: Mapping[GroupId, T | None]) -> Mapping[GroupId, T]:
    """Apply the changes to a copy. Without a difference, return the same object, which keeps cached results valid."""
    if list(map(old.get, changes)) == list(changes.values()):
        return old
    new = dict(old)
    for id, value in changes.items():
        if value is None:
            new.pop(id, None)
        else:
            new[id] = value
    return new


def with_changes(
    volumes: Mapping[VolumeId, VolumeReport],
    changed: Iterable[SegmentReport],
    dropped: Collection[tuple[VolumeId, GroupId]] = (),
) -> dict[VolumeId, VolumeReport]:
    changes: dict[VolumeId, dict[GroupId, SegmentReport | None]] = defaultdict(dict)
    for volume, group in dropped:
        changes[volume][group] = None
    for each in changed:
        changes[each.volume][each.id.group] = each
    updated = {id: volumes.get(id, NO_SEGMENTS).updated(each) for id, each in changes.items()}
    return {id: each for id, each in {**volumes, **updated}.items() if each.segments}


@dataclass(frozen=True, slots=True)
class NodeReport:
    """A storage node's report on itself and its segments."""

    volumes: Mapping[VolumeId, VolumeReport]
    free_bytes: int
    sync_us: int = 0
    """The recent latency of a sync on its disk."""
    failed: str = ""
    """Why its log has failed, if it has. It stays failed until the node is restarted."""
    clock_s: float = 0.0
    """Its machine's wall clock."""
    missing_native: Mapping[str, str] = field(default_factory=dict)
    disk_is_saturated: bool = False
    disk_bytes: int = 0
    disk: str = ""
    waiting_bytes_max: int = 0
    history_bytes: Mapping[VolumeId, int] = field(default_factory=dict)
    """These four are for the history budget, and proto/storage.proto explains them."""

    @classmethod
    def of(cls, segments: Iterable[SegmentReport], free_bytes: int, sync_us: int = 0) -> "NodeReport":
        return cls(with_changes({}, segments), free_bytes, sync_us)

    def volume(self, id: VolumeId) -> VolumeReport:
        return self.volumes.get(id, NO_SEGMENTS)

    @property
    def troubled(self) -> list[SegmentReport]:
        return [each for volume in self.volumes.values() for each in volume.troubled.values()]


def sizes_of(volume: VolumeId, reports: Iterable[NodeReport]) -> Sizes:
    """Sum the sizes of all copies of the volume."""
    return Sizes(*map(sum, zip(*(each.volume(volume).sizes for each in reports), strict=True)))
