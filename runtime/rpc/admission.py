"""Admission control: decides which connections a port accepts. The handlers authorize individual requests."""

import asyncio
from typing import Final

from runtime.network.addresses import address_at
from runtime.rpc.callers import Caller
from runtime.rpc.pending_connections import PendingConnections
from runtime.tls.directory import Tls
from runtime.tls.layer import TlsLayer
from volume.errors import MachineRemoved, NotTrusted


class AdmissionPolicy:
    """The decisions that Admission delegates to the service. The defaults are for a port that requires certificates."""

    admits_unauthenticated = False
    """Whether a client may use TLS without a certificate. If so, the handlers must check its token."""

    def refusal(self, who: Caller) -> str:
        """Return why this caller may not connect at all, or "" if it may."""
        return ""

    def is_authenticated(self, who: Caller) -> bool:
        """Return whether this admitted caller is authenticated. If not, its connection remains pending."""
        return True

    def reads_request(self, who: Caller, method: str) -> bool:
        """Return whether to read this caller's gRPC request. If not, the handler gets an empty one."""
        return self.is_authenticated(who)

    def may_relay(self, relay: Caller) -> bool:
        """Return whether this machine is trusted to report the address of a caller that it relays."""
        return False

    def reject(self, who: Caller, reason: str) -> None:
        """Record that a connection was rejected."""


class Admission:
    """The admission control of one port: its TLS, its deployment ID, its policy and its pending connections."""

    def __init__(
        self, tls: Tls | None = None, policy: AdmissionPolicy | None = None, deployment: str = ""
    ) -> None:
        """Without `tls`, a client is admitted unless the policy refuses it or it sends a different deployment ID."""
        self.deployment: Final = deployment
        self.tls: Final = tls
        self.policy: Final = policy or AdmissionPolicy()
        self.pending_connections: Final = PendingConnections(self.policy.reject)

    def begin_tls(self, connection: asyncio.Transport, above: asyncio.BaseProtocol) -> TlsLayer:
        assert self.tls is not None
        self.tls.refresh()
        layer = TlsLayer(self.tls.server_context(self.policy.admits_unauthenticated), above, lambda _: None)
        connection.set_protocol(layer)
        layer.connection_made(connection)
        return layer

    def admit(self, connection: asyncio.Transport, who: Caller) -> None:
        """Admit the connection, or raise NotTrusted. An admitted connection is closed when its machine is removed."""
        if reason := self.policy.refusal(who):
            raise NotTrusted(reason)
        if self.tls is None:
            return
        self.tls.refresh()
        name = who.name if who.is_encrypted else None
        if reason := self.tls.policy.refusal(name):
            self.policy.reject(who, reason)
            raise MachineRemoved(reason) if name else NotTrusted(reason)
        self.tls.watch(connection, name)


def caller_at(connection: asyncio.Transport, token: str = "") -> Caller:
    peer, own = (_address(connection.get_extra_info(each)) for each in ("peername", "sockname"))
    if isinstance(connection, TlsLayer):
        return Caller(peer, connection.peer_name, token, True, own)
    return Caller(peer, "", token, False, own)


def _address(end: tuple[str, int] | None) -> str:
    host, port = end[:2] if end else ("0.0.0.0", 0)  # the peer has already disconnected
    return address_at(host, port)
