"""Which connections a port lets in. What a caller may do then is for the handlers to decide."""

import asyncio
from typing import Final

from runtime.rpc.callers import Caller
from runtime.rpc.pending_connections import PendingConnections
from runtime.tls.directory import Tls
from runtime.tls.layer import TlsLayer
from volume.errors import MachineRemoved, NotTrusted


class AdmissionPolicy:
    """What a door asks of the port's owner. These are the answers for a port that demands certificates."""

    admits_unauthenticated = False
    """May a client speak TLS without a certificate? Then the handlers must ask for its token."""

    def knows(self, who: Caller) -> bool:
        """Has this caller, whom the door has admitted, proved who it is? If not, it stays in the lobby."""
        return True

    def may_relay(self, relay: Caller) -> bool:
        """Do we believe this machine when it names the address of a caller that it passes on?"""
        return False

    def reject(self, who: Caller, reason: str) -> None:
        """The door has refused a connection."""


class Admission:
    def __init__(
        self, tls: Tls | None = None, keeper: AdmissionPolicy | None = None, deployment: str = ""
    ) -> None:
        """Without `tls`, everybody is admitted who does not name another deployment ID."""
        self.deployment: Final = deployment
        self.tls: Final = tls
        self.keeper: Final = keeper or AdmissionPolicy()
        self.pending_connections: Final = PendingConnections(self.keeper.reject)

    def begin_tls(self, connection: asyncio.Transport, above: asyncio.BaseProtocol) -> TlsLayer:
        assert self.tls is not None
        self.tls.refresh()
        layer = TlsLayer(self.tls.server_context(self.keeper.admits_unauthenticated), above, lambda _: None)
        connection.set_protocol(layer)
        layer.connection_made(connection)
        return layer

    def admit(self, connection: asyncio.Transport, who: Caller) -> None:
        """Raises NotTrusted. A connection that gets in ends when its machine is removed."""
        if self.tls is None:
            return
        self.tls.refresh()
        name = who.name if who.is_encrypted else None
        if reason := self.tls.policy.refusal(name):
            self.keeper.reject(who, reason)
            raise MachineRemoved(reason) if name else NotTrusted(reason)
        self.tls.watch(connection, name)


def caller_at(connection: asyncio.Transport, token: str = "") -> Caller:
    peer, own = (_address(connection.get_extra_info(each)) for each in ("peername", "sockname"))
    if isinstance(connection, TlsLayer):
        return Caller(peer, connection.peer_name, token, True, own)
    return Caller(peer, "", token, False, own)


def _address(end: tuple[str, int] | None) -> str:
    host, port = end[:2] if end else ("0.0.0.0", 0)  # the peer has hung up already
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
