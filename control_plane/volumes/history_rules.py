"""Decides how far each volume's history is shortened. Pure.

History gives way in this order:

1. What exceeds a disk's budget, or a segment's number of layers. The caller keeps what a backup has not uploaded.
2. On a nearly full disk, with or without a budget: whatever is uploaded, or needs no upload.
3. If that is not enough, and writes would fail: what is not uploaded.
4. If even that is not enough: the ways back. Until then, the last state of each is kept like a snapshot.

Each time, the clusters with the most history give first (max-min fairness), so one with little history keeps all of it.
A cluster gives its oldest part, which begins with the volumes that it has left before its way back.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from control_plane.state.models.history import DiskHistory, HistoryBudget, HistoryStep, Limit, VolumeHistory
from control_plane.state.volumes.retention import NO_HISTORY
from volume.ids import LSN_ZERO, Lsn, VolumeId
from volume.limits import RESERVE_BYTES

_HIGH: Final = 0.8
_LOW: Final = 0.75
"""History above the first share of the budget is shortened to the second. The rest is for what arrives meanwhile."""

_UNCOMPRESSED_SHARE: Final = 0.15
"""History that the nodes have yet to compress does not count, up to this share of the budget: zstd may make it fit."""

_WAITING_SHARE: Final = 0.5
"""Only an image lets history be removed. So writers slow down if deltas without one take this share of the budget."""

FREE_BYTES_MIN: Final = 2 * RESERVE_BYTES
"""A disk with less free space is nearly full. Tables stop growing only at a lower threshold."""


class Claim(NamedTuple):
    """What the policy must know about a volume."""

    kept_from: Lsn = LSN_ZERO
    """The nodes remove the history below this LSN anyway."""
    uploaded_to: Lsn | None = None
    """None if no backup needs the volume."""
    is_copy: bool = False
    """It belongs to a clone. All clones together get the share of one cluster."""
    earlier_of: VolumeId | None = None
    """For a volume that a cluster has left: the cluster's present volume."""
    has_room: bool = False
    """A write quorum of its copies is on disks that are not nearly full."""
    is_way_back: bool = False
    """It is the volume that its cluster has left last."""


class Cut(NamedTuple):
    """The LSN below which a volume gives up its history. With NO_HISTORY, an earlier volume is deleted."""

    lsn: Lsn = LSN_ZERO
    limit: Limit | None = None
    forced: Lsn = LSN_ZERO
    """Up to this LSN, even if a backup has not uploaded it."""

    def merged(self, other: "Cut") -> "Cut":
        return (other if other.lsn > self.lsn else self)._replace(forced=max(self.forced, other.forced))


NO_CUT: Final = Cut()


def shorten(
    disks: Iterable[DiskHistory], budget: HistoryBudget | None, claims: Mapping[VolumeId, Claim]
) -> dict[VolumeId, Cut]:
    """Return the cut of each volume that must give up history. It applies to all copies of the volume."""
    cuts = defaultdict[VolumeId, Cut](Cut)
    earlier = {id for id, each in claims.items() if each.earlier_of is not None and not each.is_way_back}
    for disk in disks:
        for id, cut in _cuts_on(
            _without_expired(with_earlier_volumes(disk, earlier), claims), budget, claims
        ):
            if cut.lsn > claims[id].kept_from:
                cuts[id] = cuts[id].merged(cut)
    return dict(cuts)


def with_earlier_volumes(disk: DiskHistory, earlier: Collection[VolumeId]) -> DiskHistory:
    """Count all of a volume that a cluster has left as history. The last step is its deletion."""
    whole = {
        id: each._replace(size_bytes=each.own_bytes, steps=[*each.steps, HistoryStep(NO_HISTORY, rest)])
        for id, each in disk.volumes.items()
        if id in earlier and (rest := each.own_bytes - _freed_at(each, None)) > 0
    }
    return disk._replace(volumes={**disk.volumes, **whole})


def lacks_space(
    disk: DiskHistory, budget: HistoryBudget | None, ways_back: Collection[VolumeId] = ()
) -> bool:
    """Return whether `shorten` may free bytes on this disk. This needs only the sizes, and no steps."""
    has_way_back = any(id in disk.volumes for id in ways_back)
    is_full = disk.free_bytes < FREE_BYTES_MIN and (_total(disk) > 0 or has_way_back)
    return is_full or _excess(disk, budget) > 0


def waiting_bytes_max(budget: HistoryBudget | None, disk_bytes: int, nodes: int) -> int:
    """Return what deltas without an image may take on each of the nodes that share a disk; 0 for no limit."""
    return max(1, int(_WAITING_SHARE * budget.bytes_on(disk_bytes) / nodes)) if budget else 0


def needed_budget(size_bytes: int, actual_s: float, window_s: int) -> int:
    """Estimate the budget for a whole window, from the size of a shorter history."""
    return int(size_bytes / _LOW * window_s / max(actual_s, 1.0))


def _cuts_on(
    disk: DiskHistory, budget: HistoryBudget | None, claims: Mapping[VolumeId, Claim]
) -> Iterable[tuple[VolumeId, Cut]]:
    held = disk.volumes
    if budget:
        yield from ((id, Cut(each.few_layers_from, Limit.LAYERS)) for id, each in held.items())
        # A volume that cannot give its part yet, because it lacks images or uploads, takes nothing from the others.
        parts = _parts({id: each.size_bytes for id, each in held.items()}, claims, _excess(disk, budget))
        yield from ((id, Cut(_start_for(held[id], part), Limit.BUDGET)) for id, part in parts.items())
    lacking = FREE_BYTES_MIN - disk.free_bytes
    uploaded = {id: _freed_at(each, claims[id].uploaded_to) for id, each in held.items()}
    for id, part in _parts(uploaded, claims, lacking).items():
        yield id, Cut(_start_for(held[id], part), Limit.DISK)
    rest = {id: _freed_at(each, None) - uploaded[id] for id, each in held.items() if not claims[id].has_room}
    for id, part in _parts(rest, claims, lacking - sum(uploaded.values())).items():
        lsn = _start_for(held[id], uploaded[id] + part)
        yield id, Cut(lsn, Limit.DISK, forced=lsn)
    lacking -= sum(uploaded.values()) + sum(rest.values())
    ways_back = (id for id in held if claims[id].is_way_back and not claims[id].has_room)
    for id in sorted(ways_back, key=lambda id: -held[id].own_bytes):
        if lacking > 0 and (freed := held[id].own_bytes - _freed_at(held[id], None)) > 0:
            lacking -= freed
            yield id, Cut(NO_HISTORY, Limit.DISK, forced=NO_HISTORY)


def _without_expired(disk: DiskHistory, claims: Mapping[VolumeId, Claim]) -> DiskHistory:
    """Return the disk as it will be once the nodes have removed deleted volumes, and what they need not keep."""
    volumes = {
        id: each._replace(
            size_bytes=max(0, each.size_bytes - _freed_at(each, claims[id].kept_from)),
            steps=[step for step in each.steps if step.lsn > claims[id].kept_from],
        )
        for id, each in disk.volumes.items()
        if id in claims
    }
    left = disk._replace(volumes=volumes)
    return left._replace(free_bytes=disk.free_bytes + _total(disk) - _total(left))


def _total(disk: DiskHistory) -> int:
    return sum(each.size_bytes for each in disk.volumes.values())


def _excess(disk: DiskHistory, budget: HistoryBudget | None) -> int:
    if budget is None:
        return 0
    allowed = budget.bytes_on(disk.size_bytes)
    uncompressed = sum(each.uncompressed_bytes for each in disk.volumes.values())
    total = _total(disk) - min(uncompressed, int(_UNCOMPRESSED_SHARE * allowed))
    return total - int(_LOW * allowed) if total > _HIGH * allowed else 0


def _parts(
    sizes: Mapping[VolumeId, int], claims: Mapping[VolumeId, Claim], total: int
) -> dict[VolumeId, int]:
    """Take `total` bytes fairly from the clusters, and from each one's oldest volumes. Return each volume's part."""
    clusters = {
        id: id if (present := claims[id].earlier_of) is None else present for id in sizes if sizes[id]
    }
    sums, parts = Counter[VolumeId](), {}
    for id, cluster in clusters.items():
        sums[cluster] += sizes[id]
    owed = _fair_parts(sums, {cluster for id, cluster in clusters.items() if claims[id].is_copy}, total)
    for id, cluster in sorted(clusters.items()):
        if part := min(sizes[id], owed.get(cluster, 0)):
            parts[id], owed[cluster] = part, owed[cluster] - part
    return parts


def _fair_parts(
    sizes: Mapping[VolumeId, int], copies: Collection[VolumeId], total: int
) -> dict[VolumeId, int]:
    """Take `total` bytes from the largest, so that those end at the same size. Return each one's part."""
    weights = {id: 1 / len(copies) if id in copies else 1.0 for id in sizes}
    left, weight, parts = float(max(0, sum(sizes.values()) - total)), sum(weights.values()), {}
    for id in sorted(sizes, key=lambda id: sizes[id] / weights[id]) if total > 0 else ():
        kept = min(sizes[id], round(left * weights[id] / weight))
        left, weight = max(0.0, left - kept), weight - weights[id]
        if kept < sizes[id]:
            parts[id] = sizes[id] - kept
    return parts


def _freed_at(history: VolumeHistory, lsn: Lsn | None) -> int:
    return sum(step.size_bytes for step in history.steps if lsn is None or step.lsn <= lsn)


def _start_for(history: VolumeHistory, size_bytes: int) -> Lsn:
    """Return the lowest LSN that frees this much, or else the one that frees the most."""
    start = LSN_ZERO
    for step, freed in zip(history.steps, accumulate(it.size_bytes for it in history.steps), strict=True):
        start = step.lsn
        if freed >= size_bytes:
            break
    return start
