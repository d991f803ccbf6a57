"""Serves HTTP and HTTPS on one port, with the machine's certificate. A client's first byte selects the protocol.

HTTP is only for clients on this machine, unless the operator allows it: requests carry passwords, and can be replayed.
"""

import asyncio
from typing import Final, cast

from runtime.network.addresses import is_loopback
from runtime.network.other_users import unmapped
from runtime.rpc.admission import caller_at
from runtime.rpc.pending_connections import PendingConnections
from runtime.tls.directory import Tls
from runtime.tls.layer import FIRST_BYTE, TlsLayer

_REASON: Final = b"Other machines must use HTTPS, with the CA in tls/authority.crt. To accept HTTP, run `sixfold up --allow-http`."
_BODY: Final = (
    b"<ErrorResponse><Error><Code>AccessDenied</Code><Message>%b</Message></Error></ErrorResponse>" % _REASON
)
_REFUSAL: Final = (
    b"HTTP/1.1 403 Forbidden\r\nContent-Type: text/xml\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%b"
) % (len(_BODY), _BODY)


class HttpOrHttps(asyncio.Protocol):
    """A pending connection that waits for the first bytes, adds TLS if needed, and hands over to `http`."""

    def __init__(
        self, tls: Tls, http: asyncio.Protocol, pending_connections: PendingConnections, *, allows_http: bool
    ) -> None:
        self._allows_http = allows_http
        self._is_refused = False
        self._pending_connections = pending_connections
        self._tls = tls
        self._http = http

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._pending_connections.enter(self._socket.abort, caller_at(self._socket))

    def data_received(self, data: bytes) -> None:
        if self._is_refused:
            return
        if data[0] != FIRST_BYTE and not (self._allows_http or self._is_local()):
            # The connection stays pending until the client has sent its request, or it would not read the answer.
            self._is_refused = True
            self._socket.write(_REFUSAL)
            return
        self._pending_connections.leave(self._socket.abort)
        if data[0] != FIRST_BYTE:
            self._socket.set_protocol(self._http)
            self._http.connection_made(self._socket)
            self._http.data_received(data)
            return
        layer = TlsLayer(self._tls.web_context(), self._http, lambda _: None)
        self._socket.pause_reading()  # uvloop notices only after a pause that the new protocol has a buffer
        self._socket.set_protocol(layer)
        self._socket.resume_reading()
        layer.connection_made(self._socket)
        self._http.connection_made(layer)
        layer.feed(data)

    def _is_local(self) -> bool:
        peer, own = (self._socket.get_extra_info(each) for each in ("peername", "sockname"))
        return bool(peer and own) and (peer[0] == own[0] or is_loopback(unmapped(peer[0])))

    def connection_lost(self, error: Exception | None) -> None:
        self._pending_connections.leave(self._socket.abort)
