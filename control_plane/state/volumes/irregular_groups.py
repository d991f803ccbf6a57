"""Compares a volume's placement with the nodes' reports, without a visit to each group. Pure.

A segment is *regular* if it is a member of its group, is in the state OK, and knows the group's membership epoch.
Nearly all are. Groups with the same members and only regular segments are alike, so one can stand for the others.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from control_plane.state.models.core import Group, NodeId, PlacedVolume
from control_plane.state.models.node_reports import NodeReport, SegmentReport
from volume.ids import GroupId, VolumeId

Reports = Mapping[NodeId, NodeReport]


def segment_report(reports: Reports, volume: VolumeId, group: GroupId, node: NodeId) -> SegmentReport | None:
    return reports[node].volume(volume).segments.get(group) if node in reports else None


def irregular_on(volume: PlacedVolume, node: NodeId, report: NodeReport) -> list[GroupId]:
    """Return the groups whose segment on this node is missing, or is there and not regular, in ascending order."""
    placement, held = volume.placement, report.volume(volume.id)
    if node not in placement.by_node and not held.segments:
        return []

    def compare() -> list[GroupId]:
        if not held.segments:
            return sorted(placement.by_node[node])
        epochs, healthy = placement.by_node.get(node, {}), held.healthy
        differing = (
            set()
            if epochs == healthy
            else {id for id in {**epochs, **healthy} if epochs.get(id) != healthy.get(id)}
        )
        return sorted(id for id in differing.union(held.troubled) if id < len(placement))

    return placement.cached(("irregular", node), [held.healthy, held.troubled.keys()], compare)


def similar_groups(volume: PlacedVolume, reports: Reports) -> Iterator[Sequence[Group]]:
    """Yield all groups, in lists of those with the same members whose segments are in the same states."""
    irregular = {
        node for node, it in reports.items() if volume.id in it.volumes and irregular_on(volume, node, it)
    }
    for groups in volume.placement.by_members:
        nodes = [member.node for member in groups[0].members if member.node in irregular]
        if not nodes:
            yield groups
            continue
        held = [reports[node].volume(volume.id).segments for node in nodes]
        by_states: dict[object, list[Group]] = defaultdict(list)
        for group in groups:
            by_states[tuple([(it := each.get(group.id)) and it.state for each in held])].append(group)
        yield from by_states.values()
