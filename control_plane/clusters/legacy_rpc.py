"""The methods of the `Control` service that predate the `Clusters` service.

Each one translates its request for a method of `Clusters`. Commands and the console do not call them.
"""

from dataclasses import replace
from functools import partial

from control_plane.clusters.rpc import ClusterHandlers
from control_plane.clusters.volume_rpc import bound_of
from control_plane.routing.custom_endpoints import check_not_cluster_endpoint
from control_plane.state import rules
from control_plane.state.clusters.cluster_specs import check_tier
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import LOOPBACK
from proto import control_pb2 as pb
from proto.clusters_pb2 import (
    AddReaderRequest,
    CustomEndpoint,
    DropReaderRequest,
    MakeClusterRequest,
    MakeSnapshotAtRequest,
    PutEndpointAtRequest,
)
from runtime.uninterrupted import uninterrupted
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


class LegacyHandlers(ClusterHandlers):
    """The RPC handlers for CreateCluster, ForkVolume, AddInstance, RemoveInstance and SetEndpoint."""

    async def create_cluster(self, request: pb.CreateClusterRequest) -> pb.CreateClusterReply:
        fork = request.fork
        is_empty = request.engine and not fork.volume and bound_of(fork.at) is None
        source = "" if is_empty else fork.volume or MAIN_VOLUME
        made = await self.make_cluster(
            MakeClusterRequest(
                name=fork.name, engine=request.engine, source=source, at=fork.at, with_writer=True
            )
        )
        return pb.CreateClusterReply(landed=None if is_empty else made.landed, instance=made.instance)

    async def fork_volume(self, request: pb.ForkVolumeRequest) -> pb.ForkVolumeReply:
        return await self.make_snapshot_at(
            MakeSnapshotAtRequest(name=request.name, source=request.volume, at=request.at)
        )

    async def add_instance(self, request: pb.AddInstanceRequest) -> pb.AddInstanceReply:
        if not (request.instance or request.address or request.sql):
            return await self.add_reader(
                AddReaderRequest(cluster=request.cluster, az=request.az, tier=request.tier)
            )
        added = await self._register_instance(request)
        return pb.AddInstanceReply(instance=added.id, az=added.az, sql=added.sql)

    async def _register_instance(self, request: pb.AddInstanceRequest) -> Instance:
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
        return added

    async def remove_instance(self, request: pb.RemoveInstanceRequest) -> None:
        await self.drop_reader(DropReaderRequest(name=request.instance))

    async def set_endpoint(self, request: pb.SetEndpointRequest) -> None:
        it = request.endpoint
        if request.remove:
            check_not_cluster_endpoint(it.name)
            rule = partial(rules.remove_endpoint, name=it.name)
            await uninterrupted(self._controller.change(MAIN_VOLUME, rule))
        else:
            endpoint = CustomEndpoint(
                name=it.name, address=it.address, only=it.only, besides=it.besides, spread=it.spread
            )
            await self.put_endpoint_at(PutEndpointAtRequest(endpoint=endpoint))
