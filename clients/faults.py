"""The client of the control plane's fault injection. proto/faults.proto documents the requests."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from clients.service import Service
from cluster.faults import Fault, FaultKind, parse_fault_kind
from proto import faults_pb2 as pb
from runtime.rpc.transport import Transport
from volume.errors import VolumeError

FAULTS: Final = Service(pb.DESCRIPTOR)
INJECT_S: Final = 25.0
"""The timeout of a request, whose reply waits for the instances."""

_REPORT_INTERVAL_S: Final = 0.05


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


class EffectCounter:
    """Tells the control plane what a drill's faults do in this process.

    A failed report is not repeated, so the sums may be too low, but never too high.
    """

    def __init__(self, transport: Transport, control: str) -> None:
        self._transport = transport
        self._control = control
        self._unsent: Counter[tuple[float, str]] = Counter()
        self._sending: asyncio.Task[None] | None = None

    def add(self, began_s: float = 0.0, *, stale_cluster: str = "") -> None:
        """Count an effect of the fault that began at this time, or else of that cluster's stale endpoint."""
        self._unsent[began_s, stale_cluster] += 1
        if self._sending is None or self._sending.done():
            self._sending = asyncio.create_task(self._keep_sending())

    async def _keep_sending(self) -> None:
        while self._unsent:
            unsent, self._unsent = self._unsent, Counter()
            for (began_s, cluster), count in unsent.items():
                await self.send(began_s, cluster, count)
            await asyncio.sleep(_REPORT_INTERVAL_S)

    async def send(self, began_s: float, stale_cluster: str = "", count: int = 1) -> None:
        """Like `add`, but return only when the control plane has the count."""
        request = pb.CountEffectsRequest(stale_cluster=stale_cluster, began_s=began_s, count=count)
        with suppress(VolumeError):
            await FAULTS.ask(self._transport, self._control, request, pb.CountEffectsReply)
