"""The client of the control plane's fault injection. proto/faults.proto documents the requests."""

from collections.abc import Iterable
from typing import Final

from clients.service import Service
from cluster.faults import Fault, FaultKind, parse_fault_kind
from proto import faults_pb2 as pb
from runtime.rpc.transport import Transport

FAULTS: Final = Service(pb.DESCRIPTOR)
INJECT_S: Final = 25.0
"""The timeout of a request, whose reply waits for the instances."""


def fault_message(fault: Fault) -> pb.Fault:
    return pb.Fault(
        kind=fault.kind,
        duration_s=fault.duration_s,
        instances=fault.instances,
        delay_s=fault.delay_s,
        jitter_s=fault.jitter_s,
        percent=fault.percent,
        began_s=fault.began_s,
    )


def fault_from(message: pb.Fault) -> Fault:
    """Convert a message. Raises InvalidRequest."""
    return Fault(
        parse_fault_kind(message.kind),
        message.duration_s,
        tuple(sorted(set(message.instances))),
        message.delay_s,
        message.jitter_s,
        message.percent,
        message.began_s,
    )


def known_faults(messages: Iterable[pb.Fault]) -> tuple[Fault, ...]:
    """Convert the messages, except those of kinds that only a later release has."""
    return tuple(fault_from(each) for each in messages if each.kind in list(FaultKind))


async def inject_fault(transport: Transport, control: str, cluster: str, fault: Fault) -> None:
    """Return when the fault is in effect. Raises VolumeError."""
    request = pb.InjectFaultRequest(cluster=cluster, fault=fault_message(fault))
    await FAULTS.ask(transport, control, request, pb.FaultsReply, INJECT_S)
