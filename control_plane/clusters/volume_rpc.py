"""The `Control` service's handlers for whole clusters and their volumes."""

import math
from collections.abc import Iterable

from cluster.volume_names import USER_NAME
from cluster.writer_term import WriterTerm
from control_plane.auth.authentication import current_principal
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.reports import without_ages
from control_plane.state import rules
from control_plane.state.clusters.clone_tokens import check_owner
from control_plane.state.clusters.cluster_specs import check_not_idle
from control_plane.state.clusters.imports import check_no_import
from control_plane.state.clusters.regions import check_backtrack_allowed
from control_plane.state.models.core import PlacedVolume
from control_plane.state.models.history import HistoryBudget
from control_plane.state.models.node_reports import sizes_of
from control_plane.state.volumes.budget import set_history_budget
from control_plane.state.volumes.fork_points import ANY_LSN, ANY_TIME, Bound, RestorePoint
from control_plane.state.volumes.history_starts import readable_samples
from control_plane.state.volumes.irregular_groups import Reports
from control_plane.state.volumes.retention import VdlSample, forkable_from, time_of
from proto import control_pb2 as pb
from runtime.uninterrupted import uninterrupted
from volume.ids import MAIN_VOLUME, Lsn


class VolumeHandlers:
    """The RPC handlers for restore points, backtracks, retention windows, and listing and deleting clusters."""

    def __init__(self, metadata: Metadata, poller: NodePoller, clusters: Clusters) -> None:
        self._metadata = metadata
        self._poller = poller
        self._clusters = clusters

    async def find_point(self, request: pb.FindPointRequest) -> pb.FindPointReply:
        restore_point = await self._clusters.forks.find(request.volume or MAIN_VOLUME, bound_of(request.at))
        return pb.FindPointReply(landed=moment_of(restore_point))

    async def set_window(self, request: pb.SetWindowRequest) -> None:
        await self._metadata.change(rules.set_window, request.volume or MAIN_VOLUME, request.window_s)

    async def set_history_budget(self, request: pb.SetHistoryBudgetRequest) -> None:
        given = request.budget
        budget = HistoryBudget(given.percent, given.size_bytes) if given.ListFields() else None
        await self._metadata.change(set_history_budget, budget)

    async def get_clusters(self, request: pb.GetClustersRequest) -> pb.GetClustersReply:
        state = await self._metadata.state()
        volumes = state.volumes()
        past = {each.volume: each for each in state.retired_volumes()}
        reports = without_ages(self._poller.node_reports())
        members = {each.volume: each.id for each in state.members_with_volume()}
        reply = pb.GetClustersReply()
        for volume in volumes:
            samples = readable_samples(state, volume.id)
            names = [each.id for each in state.instances_of(volume.name)]
            cluster = reply.cluster.add(
                volume=volume_summary(volume, volumes, reports, samples), instance=names
            )
            cluster.endpoint = await self._clusters.routing_table.writer_address(volume.name)
            spec = state.records[volume.id].spec
            if USER_NAME.fullmatch(volume.name):  # the volumes of its origin may have been replaced
                cluster.volume.source = state.source_of(volume.name)
            cluster.is_cluster, cluster.stopped = state.is_cluster(volume.name), spec.stopped
            cluster.expires_s, cluster.paused = spec.expires_s, spec.paused
            cluster.member = members.get(volume.name, "")
            if volume.name in past:
                cluster.past_of = past[volume.name].cluster
                cluster.past_until_s = past[volume.name].until_s
        return reply

    async def delete_cluster(self, request: pb.DeleteClusterRequest) -> None:
        delete = self._delete_own_clone if current_principal.get().scope else self._clusters.delete
        await uninterrupted(delete(request.name, accepts_loss=request.accepts_loss))

    async def _delete_own_clone(self, name: str, *, accepts_loss: bool) -> None:
        async with self._clusters.lock(name):
            check_owner(await self._metadata.state(), current_principal.get(), name)
            await self._clusters.delete_locked(name, accepts_loss=accepts_loss)

    async def backtrack(self, request: pb.BacktrackRequest) -> pb.BacktrackReply:
        """Backtrack a cluster. This completes even if the caller disconnects."""
        state, name = await self._metadata.state(), request.cluster or MAIN_VOLUME
        check_not_idle(state, name)
        check_backtrack_allowed(state, name)
        check_no_import(state, name)
        async with self._clusters.awake(name, "a backtrack"):
            restore_point, writer_term = await uninterrupted(self._clusters.backtrack(name, request.time_us))
        return backtrack_reply(restore_point, writer_term)


def bound_of(at: pb.Moment) -> Bound | None:
    """Convert a requested point in time to a bound. None means the newest commit."""
    if not at.lsn and not at.time_us:
        return None
    return Bound(Lsn(at.lsn) if at.lsn else ANY_LSN, at.time_us or ANY_TIME)


def backtrack_reply(restore_point: RestorePoint, writer_term: WriterTerm) -> pb.BacktrackReply:
    """The new term begins when the cluster leaves its old volume."""
    return pb.BacktrackReply(
        landed=moment_of(restore_point), term=writer_term.term, left_s=writer_term.lost_at_s
    )


def moment_of(restore_point: RestorePoint) -> pb.Moment:
    return pb.Moment(lsn=restore_point.point.lsn, time_us=restore_point.time_us)


def volume_summary(
    volume: PlacedVolume,
    volumes: Iterable[PlacedVolume],
    reports: Reports,
    samples: Iterable[VdlSample],
) -> pb.VolumeFacts:
    sizes = sizes_of(volume.id, reports.values())
    source = volume.origin.source if volume.origin is not None else None
    return pb.VolumeFacts(
        name=volume.name,
        engine=volume.engine,
        source=next((each.name for each in volumes if each.id == source), ""),
        window_s=volume.window_s,
        readable_since_s=math.ceil(time_of(forkable_from(volume, reports), samples) or 0),
        own_bytes=sizes.layer_bytes - sizes.shared_bytes,
        shared_bytes=sizes.shared_bytes,
        live_bytes=sizes.layer_bytes - sizes.history_bytes,
        history_bytes=sizes.history_bytes,
        ready=bool(volume.groups) and volume.placement.is_writable,
    )
