"""Which connections a port lets in. What a caller may do then is for the handlers to decide."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from runtime.callers import Caller
from runtime.tls import Tls
from runtime.tls_layer import TlsLayer
from volume.errors import MachineRemoved, NotTrusted

OnRefusal = Callable[[Caller, str], None]
"""Is told who was refused, and why."""


@dataclass(frozen=True, slots=True)
class Door:
    tls: Tls | None = None
    """Without it, everybody gets in."""
    admits_strangers: bool = False
    """May a client speak TLS without a certificate? Then the handlers must ask for its token."""
    on_refusal: OnRefusal | None = None

    def begin_tls(self, connection: asyncio.Transport, above: asyncio.BaseProtocol) -> TlsLayer:
        assert self.tls is not None
        self.tls.refresh()
        layer = TlsLayer(self.tls.server_context(self.admits_strangers), above, lambda _: None)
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
            self.refused(who, reason)
            raise MachineRemoved(reason) if name else NotTrusted(reason)
        self.tls.watch(connection, name)

    def refused(self, who: Caller, reason: str) -> None:
        if self.on_refusal is not None:
            self.on_refusal(who, reason)


def caller_at(connection: asyncio.Transport, token: str = "") -> Caller:
    peer, own = (_address(connection.get_extra_info(each)) for each in ("peername", "sockname"))
    if isinstance(connection, TlsLayer):
        return Caller(peer, connection.peer_name, token, True, own)
    return Caller(peer, "", token, False, own)


def _address(end: tuple[str, int] | None) -> str:
    host, port = end[:2] if end else ("0.0.0.0", 0)  # the peer has hung up already
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
