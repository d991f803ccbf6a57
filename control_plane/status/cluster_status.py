"""Builds a cluster's status from the metadata and the latest reports. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from cluster.engine import Login
from cluster.processes import DesiredState, ProcessStatus
from control_plane.probes.health import (
    GONE_AFTER_S,
    Health,
    NodeHealth,
    answers,
    node_facts,
    node_health,
    process_detail,
    process_state,
)
from control_plane.probes.reports import AgedReport
from control_plane.state.model import (
    Group,
    Instance,
    InstanceReport,
    Node,
    NodeId,
    NodeReport,
    PlacedVolume,
    SegmentReport,
    SlotHolder,
    WriterGroup,
    segments_by_node,
)
from control_plane.volumes.placement_rules import replacement_for
from proto import status_pb2 as pb
from volume.ids import MAIN_VOLUME, GroupId, Lsn, VolumeId
from volume.quorum import READ_QUORUM


@dataclass(frozen=True, slots=True)
class StatusSources:
    """The inputs from which a cluster's status is built."""

    cluster: str
    volumes: Sequence[PlacedVolume]
    nodes: Sequence[Node]
    instances: Sequence[Instance]
    processes: Sequence[ProcessStatus]
    """The control plane itself and the local processes. Others are known only from their responses."""
    node_reports: Mapping[NodeId, AgedReport[NodeReport]] = field(default_factory=dict)
    instance_reports: Mapping[str, AgedReport[InstanceReport]] = field(default_factory=dict)
    silent_s: Mapping[NodeId, float] = field(default_factory=dict)
    """By storage node: the time since its last response, or since it was first polled."""
    gone_after_s: float = GONE_AFTER_S
    volume: str = MAIN_VOLUME
    """The name of the volume to describe."""
    trouble: str = ""
    """Why there is no writer, while nothing can be done about it."""
    short_since_s: Mapping[VolumeId, float] = field(default_factory=dict)
    """For volumes whose history is shorter than their retention window: when the history starts."""
    writer_group: WriterGroup | None = None


def describe(view: StatusSources) -> pb.ClusterStatus:
    main = next((volume for volume in view.volumes if volume.name == view.volume), None)
    return pb.ClusterStatus(
        cluster=view.cluster,
        writer=main.writer or None if main and not view.writer_group else None,
        writer_group=_writer_group(view, view.writer_group) if view.writer_group else None,
        epoch=main.epoch if main else 0,
        vdl=_vdl(view, main),
        volume=_volume(view, main) if main else None,
        processes=_processes(view),
        instances=[_instance(view, instance) for instance in view.instances],
        nodes=_nodes(view, main),
        segments=_segments(view, main) if main else [],
        changes=_changes(view, main) if main else [],
        trouble=view.trouble,
        control_plane="running",
        without_read_quorum=_without_read_quorum(view, main) if main else [],
    )


def _writer_group(view: StatusSources, group: WriterGroup) -> pb.WriterGroupStatus:
    ids = [each.id for each in group.members]
    writing = [id for id in ids if _is_reachable(view, id) and view.instance_reports[id].report.serves]
    return pb.WriterGroupStatus(generation=group.generation, members=ids, writing=writing)


def _fields(report: object | None, *names: str) -> dict[str, Any]:
    """These fields of a report. Without a report, all of them are None."""
    return {name: getattr(report, name) if report is not None else None for name in names}


def _volume(view: StatusSources, volume: PlacedVolume) -> pb.VolumeSize:
    writer = view.instance_reports.get(volume.writer)
    names = [each.volume for each in view.writer_group.members] if view.writer_group else [volume.name]
    copies = [it for each in view.volumes if each.name in names for it in _reports_of(view, each.id).values()]
    disk_bytes = sum(report.layer_bytes + report.hot_bytes for report in copies)
    history_bytes = sum(report.history_bytes for report in copies)
    return pb.VolumeSize(
        name=volume.name,
        segment_size=volume.segment_size,
        groups=len(volume.groups),
        window_s=volume.window_s,
        short_since_s=view.short_since_s.get(volume.id),
        **_fields(writer and writer.report, "used_bytes", "used_up_to"),
        disk_bytes=disk_bytes,
        live_bytes=disk_bytes - history_bytes,
        history_bytes=history_bytes,
    )


def _vdl(view: StatusSources, volume: PlacedVolume | None) -> int:
    """Return the writer's VDL while it is reachable, and otherwise the highest VDL that any segment knows."""
    if volume is None:
        return 0
    writer = view.instance_reports.get(volume.writer)
    if writer is not None and _is_reachable(view, volume.writer):
        return writer.report.vdl
    told = [report.known_vdl for report in _reports_of(view, volume.id).values()]
    return max([*told, writer.report.vdl if writer is not None else Lsn(0)])


def _reports_of(view: StatusSources, volume: VolumeId) -> dict[tuple[NodeId, GroupId], SegmentReport]:
    return {
        (node, report.id.group): report
        for node, seen in view.node_reports.items()
        for report in seen.report.segments
        if report.volume == volume
    }


def _processes(view: StatusSources) -> list[pb.Process]:
    rows = []
    for facts in view.processes:
        ago = (
            0.0 if facts.role in ("control", "etcd", "endpoints", "api") else _answered_ago_s(view, facts.id)
        )
        rows.append(_process(view, facts, process_state(facts, ago)))
    local = {facts.id for facts in view.processes}
    known = [("storage", each) for each in view.nodes] + [("instance", each) for each in view.instances]
    for role, each in known:
        if each.id not in local:
            facts = ProcessStatus(each.id, role, each.az, each.address, DesiredState.RUNNING)
            rows.append(_process(view, facts, "running" if _is_reachable(view, each.id) else "down"))
    return rows


def _process(view: StatusSources, facts: ProcessStatus, state: str) -> pb.Process:
    return pb.Process(
        id=facts.id,
        role=facts.role,
        az=facts.az,
        pid=facts.pid,
        state=state,
        address=facts.address,
        wanted=str(facts.wanted),
        crashes=facts.crashes,
        last_exit=facts.last_exit,
        detail=process_detail(facts, _own_state(view, facts.id)),
    )


def _answered_ago_s(view: StatusSources, id: str) -> float | None:
    seen = view.node_reports.get(NodeId(id)) or view.instance_reports.get(id)
    return seen.ago_s if seen is not None else None


def _is_reachable(view: StatusSources, id: str) -> bool:
    """Is the process responding? For a local process, the OS shows at once that it has died or is frozen."""
    ago = _answered_ago_s(view, id)
    facts = next((facts for facts in view.processes if facts.id == id), None)
    return answers(ago) if facts is None else process_state(facts, ago) == "running"


def _own_state(view: StatusSources, id: str) -> str:
    """Return the state that an instance reports, as in "opening: waiting for the writer"; empty for "ok"."""
    seen = view.instance_reports.get(id)
    if seen is None or not _is_reachable(view, id) or seen.report.state == "ok":
        return ""
    return seen.report.state


def _instance(view: StatusSources, instance: Instance) -> pb.Instance:
    row = pb.Instance(
        id=instance.id, az=instance.az, address=instance.address, tier=instance.tier, state="no answer"
    )
    row.scaled, row.leaving = instance.scaled, bool(instance.dismissed_s)
    if (seen := view.instance_reports.get(instance.id)) is not None:
        row.failure = seen.report.failure
        if _is_reachable(view, instance.id):
            row.state = seen.report.state
            row.report.CopyFrom(seen.report)
            if not row.report.login.user:
                row.report.login.user, row.report.login.database = Login()
    return row


def _nodes(view: StatusSources, main: PlacedVolume | None) -> list[pb.Node]:
    healths = _health_of_nodes(view)
    usable = {node for node, each in healths.items() if each.health in (Health.OK, Health.SLOW)}
    load = segments_by_node(view.volumes)

    def row(node: Node) -> pb.Node:
        health, seen = healths[node.id], view.node_reports.get(node.id)
        must_go = node.draining or health.health in (Health.GONE, Health.FAILED_DISK)
        stuck = _stuck(view, main, node.id, load, usable) if main and must_go else []
        return pb.Node(
            id=node.id,
            az=node.az,
            address=node.address,
            health=health.health,
            why=health.why,
            draining=node.draining,
            segments=load[node.id],
            stuck=stuck,
            **_fields(seen and seen.report, "free_bytes", "sync_us", "lacks_fast_path"),
        )

    return [row(node) for node in view.nodes]


def _stuck(
    view: StatusSources,
    volume: PlacedVolume,
    node: NodeId,
    load: Mapping[NodeId, int],
    usable: Collection[NodeId],
) -> list[pb.Node.Slot]:
    """The node's segments that no other node has room for."""
    held = [
        (group, member.slot)
        for group in volume.groups
        for member in group.voters
        if member.node == node and all(other.slot != member.slot for other in group.replacements)
    ]
    return [
        pb.Node.Slot(group=group.id, slot=slot)
        for group, slot in held
        if replacement_for(group, slot, view.nodes, load, usable) is None
    ]


def _health_of_nodes(view: StatusSources) -> dict[NodeId, NodeHealth]:
    """The health of each node, from its reports. Local processes that have just died are unreachable at once."""
    reports = {node: seen.report for node, seen in view.node_reports.items()}
    silent_s = {node: seen.ago_s for node, seen in view.node_reports.items()} | dict(view.silent_s)
    writers = [seen.report for id, seen in view.instance_reports.items() if _is_reachable(view, id)]
    facts = node_facts(view.nodes, view.volumes, reports, silent_s, writers)
    healths = node_health(facts, view.gone_after_s)
    for node, each in healths.items():
        dead = each.health not in (Health.GONE, Health.UNREACHABLE) and not _is_reachable(view, node)
        if dead and facts[node].answered:
            healths[node] = NodeHealth(Health.UNREACHABLE)
    return healths


def _changes(view: StatusSources, volume: PlacedVolume) -> list[pb.Change]:
    """Segments that are being replaced, and how much of the new one is filled."""
    reports = _reports_of(view, volume.id)
    rows = []
    for group in volume.groups:
        for member in group.replacements:
            voter = group.voter_of(member.slot)
            report = reports.get((member.node, group.id))
            fill = report.fill if report is not None else None
            left = fill.bytes_total - fill.bytes_done if fill else 0
            rows.append(
                pb.Change(
                    group=group.id,
                    slot=member.slot,
                    from_=voter.node if voter else None,
                    to=member.node,
                    reason=str(member.reason),
                    state=_segment_state(view, member, report),
                    **_fields(fill, "source", "bytes_done", "bytes_total", "bytes_per_s"),
                    seconds_left=round(left / fill.bytes_per_s) if fill and fill.bytes_per_s else None,
                )
            )
    return rows


def _without_read_quorum(view: StatusSources, volume: PlacedVolume) -> list[pb.LostGroup]:
    """Groups with fewer copies than a read quorum: no new writer can open a volume with such a group."""
    reports = _reports_of(view, volume.id)
    counts = ((group, _copies(view, group, reports)) for group in volume.groups)
    return [
        pb.LostGroup(group=group.id, copies=copies, needed=READ_QUORUM, loss_accepted=group.loss_accepted)
        for group, copies in counts
        if group.created_count and copies < READ_QUORUM
    ]


def _copies(
    view: StatusSources, group: Group, reports: Mapping[tuple[NodeId, GroupId], SegmentReport]
) -> int:
    states = (_segment_state(view, member, reports.get((member.node, group.id))) for member in group.voters)
    return sum(state in ("ok", "behind") for state in states)


def _segments(view: StatusSources, volume: PlacedVolume) -> list[pb.Segment]:
    reports = _reports_of(view, volume.id)
    az_of = {node.id: node.az for node in view.nodes}
    furthest: dict[GroupId, int] = {}
    for (_, id), each in reports.items():
        furthest[id] = max(furthest.get(id, 0), each.scl)
    rows = []
    for group in volume.groups:
        for member in group.members:
            report = reports.get((member.node, group.id))
            row = pb.Segment(
                group=group.id,
                slot=member.slot,
                node=member.node,
                az=az_of.get(member.node, ""),
                reason=member.reason,
                state=_segment_state(view, member, report),
            )
            if report is not None:
                row.scl, row.lag = report.scl, furthest[group.id] - report.scl
                for name in row.report.DESCRIPTOR.fields_by_name:
                    setattr(row.report, name, getattr(report, name))
            rows.append(row)
    return rows


def _segment_state(view: StatusSources, member: SlotHolder, report: SegmentReport | None) -> str:
    if not _is_reachable(view, member.node):
        return "unreachable" if member.created else "not created"
    if report is None:
        return "missing" if member.created else "not created"
    return report.state_text
