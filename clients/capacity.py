"""The client of the control plane's capacity service. proto/capacity.proto documents the requests."""

from dataclasses import asdict, replace
from typing import Any, Final

from clients.service import Service
from cluster.capacity import NO_CAPACITY, Capacity, GatewayCounts, Load, Scaling
from proto import capacity_pb2 as pb
from runtime.rpc.transport import Transport
from volume.errors import InvalidRequest

CAPACITIES: Final = Service(pb.DESCRIPTOR)
_WAKE_S: Final = 30.0
"""The timeout of a resume, whose response waits for the writer to serve."""


def capacity_message(capacity: Capacity) -> pb.Capacity:
    fields = asdict(capacity)
    fields["quiet_clients"] = pb.Capacity.Names(all=capacity.quiet_clients)
    return pb.Capacity(**fields)


def capacity_from(message: pb.Capacity, before: Capacity = NO_CAPACITY) -> Capacity:
    """Convert a message. Fields that it does not set keep their values from `before`."""
    changes: dict[str, Any] = {field.name: value for field, value in message.ListFields()}
    if message.HasField("quiet_clients"):
        changes["quiet_clients"] = tuple(message.quiet_clients.all)
    return replace(before, **changes)


def scaling_message(scaling: Scaling) -> pb.Scaling:
    return pb.Scaling(**asdict(scaling))


def scaling_from(message: pb.Scaling) -> Scaling:
    """Convert a message. Raises InvalidRequest."""
    if message.load not in list(Load):
        raise InvalidRequest(f"cannot scale readers on {message.load[:40]!r}: choose {' or '.join(Load)}")
    cooldowns = message.out_cooldown_s, message.in_cooldown_s
    return Scaling(message.min_readers, message.max_readers, Load(message.load), message.target, *cooldowns)


async def wake(transport: Transport, control: str, cluster: str, who: str) -> None:
    """Resume an auto-paused cluster. Raises VolumeError."""
    request = pb.WakeRequest(cluster=cluster, who=who)
    await CAPACITIES.ask(transport, control, request, pb.CapacityReply, _WAKE_S)


async def report_gateway(transport: Transport, control: str, name: str, counts: list[GatewayCounts]) -> None:
    """Report a gateway's session counts. Raises VolumeError."""
    request = pb.ReportGatewayRequest(gateway=name, cluster=[pb.Sessions(**it._asdict()) for it in counts])
    await CAPACITIES.ask(transport, control, request, pb.CapacityReply)
