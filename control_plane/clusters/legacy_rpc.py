"""The methods of the `Control` service that predate the `Clusters` service.

Each one translates its request for the operation that `Clusters` uses, and keeps its own reply and refusals.
"""

from dataclasses import replace

from cluster.routing.endpoint import (
    SAME_PORT_READER_ENDPOINT,
    WRITER_ENDPOINT,
    Endpoint,
    parse_balancing_policy,
)
from control_plane.clusters.rpc import ClusterHandlers
from control_plane.clusters.volume_rpc import bound_of, moment_of
from control_plane.routing.custom_endpoints import put_custom
from control_plane.state import rules
from control_plane.state.clusters.cluster_specs import check_not_idle, check_tier
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import LOOPBACK
from control_plane.state.state import State
from proto import control_pb2 as pb
from proto.clusters_pb2 import MakeClusterRequest, MakeInstanceRequest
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
        snapshot = self._clusters.snapshot(request.volume or MAIN_VOLUME, request.name, bound_of(request.at))
        return pb.ForkVolumeReply(landed=moment_of(await uninterrupted(snapshot)))

    async def add_instance(self, request: pb.AddInstanceRequest) -> pb.AddInstanceReply:
        if request.instance or request.address or request.sql:
            added = await self._register_instance(request)
        else:
            spec = MakeInstanceRequest(cluster=request.cluster, az=request.az, tier=request.tier)
            added = await uninterrupted(self._make_instance(spec))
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
        """Remove a reader. A retry completes a removal that was interrupted."""
        id, state = request.instance, await self._metadata.state()
        if found := next((each for each in state.instances if each.id == id), None):
            check_not_idle(state, found.cluster)
            async with self._clusters.awake(found.cluster, f"the removal of {id}"):
                await uninterrupted(self._controller.drop(id, only_reader=True))
        elif self._machines.has("instance", id):
            await self._machines.remove(id)
        else:
            raise InvalidRequest(f"cannot remove {id}: there is no instance of that name")

    async def set_endpoint(self, request: pb.SetEndpointRequest) -> None:
        """Add, change or remove an endpoint of `main`. The caller chooses the address, and may change `reader`."""
        it = request.endpoint
        if it.name in (WRITER_ENDPOINT, SAME_PORT_READER_ENDPOINT):
            raise InvalidRequest("the cluster endpoint cannot be changed")

        def rule(state: State) -> State:
            if request.remove:
                return rules.remove_endpoint(state, it.name)
            members = tuple(it.only), tuple(it.besides)
            return put_custom(
                state, Endpoint(it.name, it.address, *members, spread=parse_balancing_policy(it.spread))
            )

        await uninterrupted(self._controller.change(MAIN_VOLUME, rule))
