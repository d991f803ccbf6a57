"""The gateway's connections to clients and engines.

A login reads a connection with `await`. Afterwards a callback receives the data, because a task for each
statement would cost too much.
"""

import asyncio
import ssl
from collections.abc import Callable
from typing import Final, cast

from runtime.network.addresses import host_and_port, is_loopback
from runtime.network.engine_sockets import client_of, connect_for, host_of, may_connect
from runtime.network.keepalive import enable_fast_keepalive
from runtime.tls.layer import TlsLayer

_CONNECT_S: Final = 1.0
_UNREAD_BYTES_MAX: Final = 256 * 1024
_DECRYPTED: Final = memoryview(bytearray(64 * 1024))
"""All connections share this buffer, because ten thousand buffers would use too much memory."""


class Connection(asyncio.Protocol):
    """One connection to a client or an engine, with optional TLS and backpressure."""

    transport: asyncio.Transport

    def __init__(self, on_open: Callable[["Connection"], None] | None = None) -> None:
        self.host = ""
        """The peer's address; empty if the peer disconnected before the connection was accepted."""
        self.unread = bytearray()
        self.is_lost = False
        self.is_at_eof = False
        """Whether the peer has finished sending. Unless the connection is lost, the peer may still read."""
        self._has_sent_eof = False
        self.has_tls = False
        self._on_open = on_open
        self._on_data: Callable[[bytes], None] = self._keep
        self._on_lost: Callable[[], None] | None = None
        self._on_eof: Callable[[], None] | None = None
        self._source: Connection | None = None
        self.is_slow = False
        self._arrival: asyncio.Future[None] | None = None

    async def peek(self, size: int) -> bytes:
        """Return the next bytes without consuming them. Raises ConnectionError. The caller limits size and
        time.
        """
        while len(self.unread) < size:
            await self._more()
        return bytes(self.unread[:size])

    async def read(self, size: int) -> bytes:
        data = await self.peek(size)
        del self.unread[:size]
        return data

    def write(self, data: bytes) -> None:
        if not (self._has_sent_eof or self.transport.is_closing()):
            self.transport.write(data)

    def write_eof(self) -> None:
        """Close the sending side only. With TLS, the whole connection closes."""
        if self.has_tls:
            self.close()
        elif not (self._has_sent_eof or self.transport.is_closing()):
            self._has_sent_eof = True
            self.transport.write_eof()

    def follow(
        self,
        on_data: Callable[[bytes], None],
        on_lost: Callable[[], None],
        on_eof: Callable[[], None] | None = None,
    ) -> None:
        """Switch to callbacks, which receive all data, starting with the buffered data, and the disconnect.

        With `on_eof`, the connection stays open for responses after the peer has closed its sending side.
        """
        self._on_data, self._on_lost, self._on_eof = on_data, on_lost, on_eof
        data, self.unread = bytes(self.unread), bytearray()
        self.resume()
        if data:
            on_data(data)
        if self.is_lost and self._on_lost is on_lost:
            on_lost()
        elif self.is_at_eof and self._on_lost is on_lost:
            (on_eof or self.close)()

    def unfollow(self) -> None:
        """Switch back to buffering data for `read`."""
        self._on_data, self._on_lost, self._on_eof = self._keep, None, None

    def pair(self, other: "Connection") -> None:
        """Link two connections for backpressure: while one is slow to accept data, the other is not read."""
        self._source, other._source = other, self
        for each in (self, other):
            if each.is_slow:
                each.pause_writing()

    def pause(self) -> None:
        if not self.transport.is_closing():
            self.transport.pause_reading()

    @property
    def waits_for_peer(self) -> bool:
        """Whether reading is paused because the paired connection is slow."""
        return self._source is not None and self._source.is_slow

    def resume(self) -> None:
        if not (self.transport.is_closing() or self.waits_for_peer or self.is_at_eof):
            self.transport.resume_reading()

    def close(self) -> None:
        """Close the connection after sending the buffered data."""
        self.transport.close()

    def abort(self) -> None:
        if not self.is_lost:
            self.transport.abort()

    async def start_tls(self, context: ssl.SSLContext) -> None:
        """Start TLS as server or client, depending on the context. Buffered bytes count as the start of the
        handshake.
        """
        below, early, self.unread = self.transport, bytes(self.unread), bytearray()
        if below.is_closing():
            raise ConnectionResetError("the connection has ended")
        layer = TlsLayer(context, _AboveTls(self), self._on_tls)
        below.set_protocol(layer)
        layer.connection_made(below)
        self.transport = layer
        layer.feed(early)
        while not self.has_tls:
            await self._more()

    def _on_tls(self, layer: TlsLayer) -> None:
        self.has_tls = True
        self._wake_reader()

    async def _more(self) -> None:
        if self.is_at_eof:
            raise ConnectionResetError("the connection has ended")
        self.resume()
        self._arrival = asyncio.get_running_loop().create_future()
        await self._arrival

    def _keep(self, data: bytes) -> None:
        self.unread += data
        if len(self.unread) > _UNREAD_BYTES_MAX:
            self.pause()
        self._wake_reader()

    def _wake_reader(self) -> None:
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    # Callbacks of the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        self.host = host_of(transport, "peername") if self._on_open is None else client_of(transport)
        if self._on_open is not None:
            self._on_open(self)

    def data_received(self, data: bytes) -> None:
        self._on_data(data)

    def eof_received(self) -> bool:
        """Return True to keep the connection open.

        A client may have sent statements together with its login.
        """
        self.is_at_eof = True
        self._wake_reader()
        if self._on_eof is None:
            return self._on_open is not None and bool(self.unread)
        self._on_eof()
        return True

    def pause_writing(self) -> None:
        self.is_slow = True
        if self._source is not None:
            self._source.pause()

    def resume_writing(self) -> None:
        self.is_slow = False
        if self._source is not None:
            self._source.resume()

    def connection_lost(self, error: Exception | None) -> None:
        self.is_lost, self.is_at_eof, self.is_slow = True, True, False
        self._wake_reader()
        if self._source is not None and self._source._source is self:
            self._source.resume()
        if self._on_lost is not None:
            self._on_lost()


class _AboveTls(asyncio.BufferedProtocol):
    """The protocol above the TLS layer, which passes decrypted data and events to the connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def get_buffer(self, sizehint: int) -> memoryview:
        return _DECRYPTED

    def buffer_updated(self, size: int) -> None:
        self._connection.data_received(_DECRYPTED[:size].tobytes())

    def pause_writing(self) -> None:
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        self._connection.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        self._connection.connection_lost(error)


async def connect_to_engine(address: str, client_host: str) -> Connection:
    """Connect to an engine on behalf of a client at `client_host`. Raises OSError.

    Engines require no password on loopback, so a remote client is never connected to a loopback address.
    """
    host, port = host_and_port(address)
    if not may_connect(client_host, host):
        raise PermissionError("the writer listens on loopback, and serves only clients of its own machine")
    async with asyncio.timeout(_CONNECT_S):
        connection = await connect_for(client_host, Connection, host, port)
    if not is_loopback(host):
        enable_fast_keepalive(connection.transport)
    return connection
