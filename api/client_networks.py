"""Applies a cluster's allowed networks to the Data API and the console. The engines see only the API's own address."""

from api.control_client import ControlClient
from cluster.routing.networks import contains
from proto.control_pb2 import GetEndpointsReply, GetEndpointsRequest
from runtime.network.addresses import is_loopback
from volume.errors import NotAllowed


async def check_network(control: ControlClient, host: str, cluster: str) -> None:
    """Raise NotAllowed for a client that the cluster's endpoints would refuse."""
    if is_loopback(host):
        return
    for route in (await control.ask(GetEndpointsRequest(), GetEndpointsReply)).cluster:
        if route.name == cluster and route.allowed_networks and not contains(route.allowed_networks, host):
            reason = f"{host} is outside the allowed networks of {cluster}"
            await control.note(control.caller.what if control.caller else "", reason)
            raise NotAllowed(reason)
