"""The RPC handlers for the custom endpoints of any cluster (proto/clusters.proto)."""

from cluster.endpoint import Endpoint, parse_balancing_policy
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.rpc import with_records
from control_plane.routing.custom_endpoints import check_custom, put_custom
from control_plane.state import rules
from control_plane.state.state import State
from proto import clusters_pb2 as pb
from runtime.uninterrupted import uninterrupted


class EndpointHandlers:
    """The RPC handlers that add, change and remove custom endpoints."""

    def __init__(self, controller: ClusterController) -> None:
        self._controller = controller

    async def put_endpoint(self, request: pb.PutEndpointRequest) -> None:
        given, cluster = request.endpoint, request.cluster
        check_custom(given.name)
        rules.check_name(given.name, "cannot add an endpoint")
        spec = Endpoint(
            given.name,
            "",
            tuple(given.only),
            tuple(given.besides),
            cluster,
            parse_balancing_policy(given.spread),
        )
        await uninterrupted(
            self._controller.change(
                cluster, lambda state: with_records(put_custom(state, spec), request.record)
            )
        )

    async def drop_endpoint(self, request: pb.DropEndpointRequest) -> None:
        check_custom(request.name)

        def rule(state: State) -> State:
            return with_records(rules.remove_endpoint(state, request.name, request.cluster), request.record)

        await uninterrupted(self._controller.change(request.cluster, rule))
