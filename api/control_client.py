"""The API process's client for the control plane."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message

from clients.access import RIGHTS, AccessClient
from clients.service import Reply, service_of
from cluster.security.roles import ROOT_KEY_PRINCIPAL, Action, Principal, denial_reason, is_allowed
from proto.clusters_pb2 import Cluster, DescribeReply, DescribeRequest
from proto.rights_pb2 import ActForReply, ActForRequest, Behalf
from runtime.rpc.transport import Transport
from volume.errors import NotAllowed

ASK_S_MAX: Final = 55.0
"""Stopping a cluster may take almost this long. AWS's clients time out after a minute."""


class Caller(NamedTuple):
    """The authenticated caller of an API or console request."""

    who: Principal
    address: str
    via: str
    """Either "api" or "console"."""
    what: str = ""


@dataclass(frozen=True, slots=True)
class ControlClient:
    """A control plane client that can act on behalf of one caller."""

    transport: Transport
    address: str
    folder: Path
    """The API process's own directory. In a local deployment, its parent is the data directory."""
    caller: Caller | None = None
    """The control plane checks each request against this caller's role, and audits it under this name."""
    region_transport: Transport | None = None
    """The transport for other regions. They are other deployments, so it sends no deployment ID."""

    @property
    def access(self) -> AccessClient:
        return AccessClient(self.transport, self.address)

    @property
    def who(self) -> Principal:
        return self.caller.who if self.caller else ROOT_KEY_PRINCIPAL

    async def admit(self, action: Action, what: str) -> "ControlClient":
        """Authorize one operation of the caller, and return the client for it. Raises NotAllowed."""
        if not is_allowed(self.who, action):
            await self.note(what, refusal := denial_reason(self.who, action, what))
            raise NotAllowed(refusal)
        return replace(self, caller=self.caller and self.caller._replace(what=what))

    async def note(self, what: str, refusal: str = "") -> None:
        """Write an audit log entry for an action that the control plane does not see."""
        if self.caller:
            await self.access.note(self.who, self.caller.address, self.caller.via, what, refusal)

    async def ask(self, request: Message, reply: type[Reply], timeout_s: float = ASK_S_MAX) -> Reply:
        """Send the request to its gRPC service. Raises VolumeError, which app.py turns into a response."""
        service = service_of(request)
        if self.caller is None:
            return await service.ask(self.transport, self.address, request, reply, timeout_s)
        who, address, via, what = self.caller
        wrapped = ActForRequest(
            behalf=Behalf(key_id=who.key_id, address=address, via=f"{via} {what}"),
            method=service.method(type(request)),
            request=request.SerializeToString(),
        )
        answer = await RIGHTS.ask(self.transport, self.address, wrapped, ActForReply, timeout_s)
        return reply.FromString(answer.reply)

    async def change(self, request: Message, timeout_s: float = ASK_S_MAX) -> None:
        """Send a request whose reply is not needed."""
        await self.ask(request, Empty, timeout_s)

    async def has_applied(self, cluster: str) -> bool:
        """Return whether the cluster's serving instances have its latest parameters, or have refused them."""
        instances = (each for it in await self.describe() if it.name == cluster for each in it.instance)
        return not any(each.serves and each.applying and not each.failure for each in instances)

    async def describe(self, timeout_s: float = ASK_S_MAX) -> Sequence[Cluster]:
        """Return all clusters and snapshots."""
        return (await self.ask(DescribeRequest(), DescribeReply, timeout_s)).cluster
