"""Asks the control plane. proto/control.proto says what each request means."""

from typing import Final, NamedTuple

from clients.service import Service
from proto import control_pb2 as pb
from runtime.transport import Transport
from volume.endpoint import Endpoint, Target, spread_called

CONTROL: Final = Service(pb.DESCRIPTOR)

_WAIT_S: Final = 10.0
_MARGIN_S: Final = 2.0


class Routes(NamedTuple):
    version: int
    endpoints: list[Endpoint]
    targets: list[Target]


async def endpoints_after(
    transport: Transport, control: str, known_version: int, wait_s: float = _WAIT_S
) -> Routes:
    """Return all endpoints and instances once there is a newer version, or after `wait_s`. Raises VolumeError.

    `known_version` 0: return them at once.
    """
    request = pb.GetEndpointsRequest(known_version=known_version, wait_ms=round(1000 * wait_s))
    reply = await CONTROL.ask(transport, control, request, pb.GetEndpointsReply, wait_s + _MARGIN_S)
    return Routes(
        reply.version,
        [
            Endpoint(
                each.name,
                each.address,
                tuple(each.only),
                tuple(each.besides),
                each.cluster,
                spread_called(each.spread),
            )
            for each in reply.endpoint
        ],
        [Target(each.instance, each.sql, each.writes, each.serves, each.cluster) for each in reply.target],
    )
