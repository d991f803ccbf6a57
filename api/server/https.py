"""Serves HTTP and HTTPS on one port, with the machine's certificate. A client's first byte selects the
protocol.
"""

import asyncio
from typing import cast

from runtime.rpc.admission import caller_at
from runtime.rpc.pending_connections import PendingConnections
from runtime.tls.directory import Tls
from runtime.tls.layer import FIRST_BYTE, TlsLayer


class HttpOrHttps(asyncio.Protocol):
    """A pending connection that waits for the first bytes, adds TLS if needed, and hands over to `http`."""

    def __init__(self, tls: Tls, http: asyncio.Protocol, pending_connections: PendingConnections) -> None:
        self._pending_connections = pending_connections
        self._tls = tls
        self._http = http

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._pending_connections.enter(self._socket.abort, caller_at(self._socket))

    def data_received(self, data: bytes) -> None:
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

    def connection_lost(self, error: Exception | None) -> None:
        self._pending_connections.leave(self._socket.abort)
