"""Builds the response to `Describe` (proto/clusters.proto) from the metadata and the latest reports."""

from collections.abc import Iterable, Iterator, Mapping

from clients.capacity import capacity_message, scaling_message
from clients.instance import s3_message, software_message
from cluster.routing.endpoint import (
    BUILT_IN_ENDPOINTS,
    READER_ENDPOINT,
    SAME_PORT_READER_ENDPOINT,
    WRITER_ENDPOINT,
    Target,
)
from cluster.settings.parameters import ClusterParameters, canonical_name
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.reports import without_ages
from control_plane.state.clusters.local_regions import is_secondary
from control_plane.state.clusters.s3_access import s3_access_of
from control_plane.state.clusters.software import known_version
from control_plane.state.models.core import Instance, InstanceReport
from control_plane.state.models.history import ActualWindow
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.history_starts import readable_samples
from control_plane.state.volumes.irregular_groups import Reports
from control_plane.state.volumes.retention import forkable_from, time_of
from control_plane.status.cluster_status import actual_window_message
from control_plane.status.upgrade_status import upgrade_status
from control_plane.status.way_back import way_back_message
from proto import clusters_pb2 as pb
from volume.ids import VolumeId


def describe_all(
    state: State, poller: NodePoller, targets: Iterable[Target], windows: Mapping[VolumeId, ActualWindow]
) -> pb.DescribeReply:
    nodes = without_ages(poller.node_reports())
    reports = {id: seen.report for id, seen in poller.instance_reports().items()}
    serving = {(each.cluster, each.id) for each in targets if each.serves}
    reply = pb.DescribeReply()
    for name, record in state.named().items():
        cluster = _cluster(state, record, nodes, windows.get(record.volume.id))
        for each in state.instances_of(name):
            report = reports.get(each.id, InstanceReport())
            cluster.instance.append(_instance(state, each, report, serves=(name, each.id) in serving))
        if state.is_multi_writer(name):  # its members' volumes have no record of their release
            versions = (reports[it.id].engine_version for it in state.instances_of(name) if it.id in reports)
            cluster.engine_version = next(filter(None, versions), cluster.engine_version)
        cluster.endpoint = cluster.endpoint or next((it.sql for it in cluster.instance if it.writes), "")
        if served := poller.serving_reports.get(state.writer_of(name)):
            cluster.last_login.CopyFrom(served.login)
        reply.cluster.append(cluster)
    return reply


def _cluster(state: State, record: VolumeRecord, nodes: Reports, actual: ActualWindow | None) -> pb.Cluster:
    volume, spec = record.volume, record.spec
    addresses = {each.name: each.address for each in state.endpoints if each.cluster == volume.name}
    return pb.Cluster(
        name=volume.name,
        engine=volume.engine,
        engine_version=known_version(state, volume.name),
        requested=software_message(spec.software),
        s3=s3_message(s3_access_of(state, volume.name).public()),
        number=record.number,
        is_snapshot=not state.is_cluster(volume.name),
        ready=bool(volume.groups) and volume.placement.is_writable,
        source=state.source_of(volume.name),
        has_regions=bool(state.region_state(volume.name).others),
        is_secondary=is_secondary(state, volume.name),
        created_s=record.created_s,
        moment_s=spec.moment_s,
        expires_s=spec.expires_s,
        creator=spec.creator[0] if spec.creator else "",
        login=spec.login.user if spec.login else "",
        stopped=spec.stopped,
        stopping=spec.stopping,
        deleting=spec.deleting,
        paused=spec.paused,
        paused_s=spec.paused_s,
        woken_s=spec.woken_s,
        woken_by=spec.woken_by,
        upgrade=upgrade_status(state, volume.name),
        capacity=capacity_message(spec.capacity),
        scaling=scaling_message(spec.scaling) if spec.scaling else None,
        deletion_protection=spec.deletion_protection,
        isolated=spec.is_isolated,
        refresh=spec.refresh.expression if spec.refresh else "",
        next_refresh_s=spec.refresh.next_s if spec.refresh else 0,
        backup_schedule=[
            pb.BackupSchedule(
                job=it.job, expression=it.expression, next_s=it.next_s, **it.retention._asdict()
            )
            for it in spec.backup_schedules
        ],
        window_s=volume.window_s,
        way_back=way_back_message(state, volume.name),
        actual_window=actual_window_message(actual),
        readable_since_s=time_of(forkable_from(volume, nodes), readable_samples(state, volume.id)) or 0,
        endpoint=addresses.get(WRITER_ENDPOINT, ""),
        reader_endpoint=addresses.get(SAME_PORT_READER_ENDPOINT) or addresses.get(READER_ENDPOINT, ""),
        options=_options(spec.options),
        custom_endpoint=[
            pb.CustomEndpoint(
                name=it.name, address=it.address, only=it.only, besides=it.besides, spread=it.spread
            )
            for it in state.endpoints
            if it.cluster == volume.name and it.name not in BUILT_IN_ENDPOINTS
        ],
    )


def _options(options: ClusterParameters) -> pb.Options:
    admin = pb.Admin(user=options.admin.user, database=options.admin.database) if options.admin else None
    return pb.Options(settings=dict(options.settings), admin=admin, tokens=options.tokens)


def _instance(state: State, instance: Instance, report: InstanceReport, *, serves: bool) -> pb.Instance:
    record = state.record(instance.cluster)
    runs = record.spec.runs
    return pb.Instance(
        name=instance.id,
        az=instance.az,
        tier=instance.tier,
        sql=instance.sql,
        address=instance.address,
        writes=state.is_multi_writer(instance.cluster) or state.writer_of(instance.cluster) == instance.id,
        serves=serves and runs,
        has_served=serves or not instance.is_new,
        restarting=runs and report.restarts < instance.restarts,
        applying=runs and report.options_version < record.spec.options.version,
        needs_restart=report.needs_restart if runs else (),
        failure=report.failure or report.options_problem,
        login_refusal=report.login_refusal if report.HasField("login_refusal") else None,
        leaving=instance.leaving,
        scaled=instance.scaled,
    )


def describe_parameters(state: State, poller: NodePoller, name: str) -> list[pb.Parameter]:
    """Return the cluster's parameters by name, and for each name in the order in which they override each other."""
    reports = poller.instance_reports() if state.spec(name).runs else {}
    found = list(_chosen_parameters(state, name))
    for id in (each.id for each in state.instances_of(name) if each.id in reports):
        for waiting in reports[id].report.needs_restart:
            applying = [each for each in found if each.name == waiting and each.instance in ("", id)]
            if not applying:
                applying = [pb.Parameter(name=waiting, source="default")]
                found = applying + found
            applying[-1].pending_restart.append(id)
    return sorted(found, key=lambda each: each.name)


def _chosen_parameters(state: State, cluster: str) -> Iterator[pb.Parameter]:
    for name, value in state.spec(cluster).options.settings:
        yield pb.Parameter(name=name, value=value, source="cluster")
    for instance in state.instances_of(cluster):
        for name, value in instance.settings:
            yield pb.Parameter(name=name, value=value, source="instance", instance=instance.id)
    if (engine := state.engine_of(cluster)) is state.shared.engine:
        for name, _, value in (each.partition("=") for each in state.shared.engine_settings):
            yield pb.Parameter(name=canonical_name(engine, name), value=value, source="deployment")
