"""The methods of the `Control` service that change clusters."""

from dataclasses import replace

from cluster.processes import LOOPBACK
from control_plane.clusters.rpc import ClusterHandlers
from control_plane.state import rules
from control_plane.state.clusters.cluster_specs import check_tier
from control_plane.state.models.core import Instance
from proto import control_pb2 as pb
from proto.clusters_pb2 import (
    MakeSnapshotAtRequest,
)
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


class ControlClusterHandlers(ClusterHandlers):
    """The RPC handlers for ForkVolume and AddInstance."""

    async def fork_volume(self, request: pb.ForkVolumeRequest) -> pb.ForkVolumeReply:
        """The instances of 0.2.0.dev6 call this instead of MakeSnapshotAt."""
        return await self.make_snapshot_at(
            MakeSnapshotAtRequest(name=request.name, source=request.volume, at=request.at)
        )

    async def add_instance(self, request: pb.AddInstanceRequest) -> pb.AddInstanceReply:
        """Record an instance that the user has started. `Clusters` has no such operation."""
        state, cluster = await self._metadata.state(), request.cluster or MAIN_VOLUME
        check_tier(request.tier)
        self._clusters.refuse_multi_writer(state, cluster)
        if not (request.instance and request.az and request.address and request.sql):
            raise InvalidRequest("cannot add an instance without a name, a zone and two addresses")
        added = Instance(
            request.instance,
            request.az,
            request.address,
            request.sql,
            request.tier,
            cluster,
            engine=state.engine_of(cluster),
        )
        if any((it.id, it.machine) == (added.id, LOOPBACK) for it in state.instances):
            added = replace(added, machine=LOOPBACK)
        await self._metadata.change(rules.put_nodes, [], [added])
        self._clusters.wake()
        return pb.AddInstanceReply(instance=added.id, az=added.az, sql=added.sql)
