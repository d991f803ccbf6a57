"""Garbage collection of deleted volumes: their records in the metadata, and their segments. Pure.

Volume ids only grow, and the record with the highest id is always kept. So an id up to that one without a
live record permanently belongs to a deleted volume. A node that reports a segment of such a volume is told to
drop it, however long the node was unreachable, and no record has to wait for that node. Segments with a
higher id are left alone, because this metadata has never known them.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from cluster import volume_names
from control_plane.state.models.core import NodeId, Origin, PlacedVolume, RestoreState
from control_plane.state.models.node_reports import NodeReport
from control_plane.state.state import State, VolumeRecord
from control_plane.volumes.restore_rules import first_ancestor, unfinished
from volume.ids import LSN_ZERO, Epoch, GroupId, VolumeId
from volume.timeline import EMPTY_TIMELINE

FAILED_RESTORES_KEPT: Final = 20
"""`status` says why the last restore under a name has failed, for this many names."""

REMOVED_AT_ONCE_MAX: Final = 2000
"""Older releases kept every record. This limit keeps each transaction short while they are removed."""

_ORPHANS_MAX: Final = 1024
"""A round needs no more segments of one volume on one node, because one request drops them all."""

_IDS_SKIPPED: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class OrphanSegment:
    """A segment of a deleted volume that a node still holds."""

    node: NodeId
    volume: VolumeId
    group: GroupId
    drop_epoch: Epoch
    """A membership epoch above the segment's own. The node refuses to drop it with a lower one."""


def orphan_segments(
    state: State, reports: Mapping[NodeId, NodeReport], answering: Collection[NodeId]
) -> list[OrphanSegment]:
    """Return the segments that the reachable nodes must drop."""
    live, highest = {each.id for each in state.volumes()}, state.highest_volume_id
    return [
        OrphanSegment(node.id, each.volume, each.id.group, Epoch(each.membership_epoch + 1))
        for node in state.nodes
        if node.id in answering and node.id in reports
        for id, held in reports[node.id].volumes.items()
        if id <= highest and id not in live
        for each in islice(held.segments.values(), _ORPHANS_MAX)
    ]


def prune_records(state: State) -> State:
    """Remove the records of deleted volumes that nothing refers to, and shrink the others.

    Returns the same object if there is nothing to do. At most five such records remain for each live volume.
    """
    if not any(each.deleted for each in state.records.values()):
        return state
    kept = {each.volume.id: each for each in _needed_records(state)}
    unused = (id for id, each in state.records.items() if each.deleted and id not in kept)
    removed = set(islice(unused, REMOVED_AT_ONCE_MAX))
    records = {id: kept.get(id, each) for id, each in state.records.items() if id not in removed}
    return state if records == state.records else replace(state, records=records)


def skip_volume_ids(state: State) -> State:
    """Leave a gap in the ids. After `machines take-over`, the metadata may lack the newest volumes that nodes know."""
    id = VolumeId(state.highest_volume_id + _IDS_SKIPPED)
    marker = VolumeRecord(PlacedVolume(id, volume_names.deleted(id), 0, Epoch(0), "", ()), deleted=True)
    return replace(state, records={**state.records, id: marker})


def _needed_records(state: State) -> Iterator[VolumeRecord]:
    """Yield the records of deleted volumes that must be kept, without their unused parts."""
    # State.source_of reads the origin of a cluster's first volume, which a backtrack may have replaced.
    copies = {
        VolumeId(id)
        for each in state.records.values()
        if not each.deleted
        for id in (each.volume.id, each.number)
    }
    sources = {origin.source for id in copies if (origin := state.records[id].volume.origin)}
    roots = {id: first_ancestor(state, state.records[id].volume) for id in sources}
    restores = {id: root.id for id, root in roots.items() if root.restored and root.id != id}
    needed = {*copies, *sources, *restores.values(), *unfinished(state), *_failed_restores(state)}
    for id in needed | {state.highest_volume_id}:
        if (record := state.records[id]).deleted:
            # A link to the restored ancestor replaces the chain of forks in between, which has no bound.
            origin = record.volume.origin
            source = origin.source if origin and id in copies else restores.get(id)
            link = Origin(source, LSN_ZERO, Epoch(0), EMPTY_TIMELINE) if source else None
            yield replace(record, volume=replace(record.volume, groups=(), origin=link))


def _failed_restores(state: State) -> list[VolumeId]:
    """The newest failed restores that no later attempt under the same name has followed."""
    last: dict[str, tuple[VolumeId, RestoreState]] = {
        restored.request.name: (id, restored)
        for id, each in state.records.items()
        if (restored := each.volume.restored)
    }
    return sorted(id for id, restored in last.values() if restored.failed)[-FAILED_RESTORES_KEPT:]
