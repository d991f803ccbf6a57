"""Accepts the connections of a port. A client's first bytes show whether it speaks TLS, gRPC or our streams.

Each connection starts as pending (pending_connections.py). It counts against _AUTHENTICATED_MAX only once its client is
authenticated.
"""

import asyncio
import ssl
from collections.abc import Callable, Mapping
from typing import Final

from google.protobuf.message import DecodeError

from runtime.deployment import wrong_deployment
from runtime.logs import get_logger
from runtime.loops import cancel_and_wait
from runtime.rpc.admission import Admission, caller_at
from runtime.rpc.callers import Caller, set_caller
from runtime.rpc.pending_connections import PENDING_BYTES_MAX, TOO_MUCH_DATA
from runtime.rpc.relayed import relayed
from runtime.rpc.socket_stream import SocketStream
from runtime.rpc.stream_format import GRPC_CLIENT, HEAD, PING, RELAY_METHOD, read_hello
from runtime.rpc.transport import StreamHandler
from runtime.tls.layer import FIRST_BYTE, explain_tls_error
from volume.errors import InvalidRequest, NotTrusted, PeerUnavailable, VolumeError
from volume.limits import CONNECT_TIMEOUT_S

events = get_logger("runtime.stream")

_AUTHENTICATED_MAX: Final = 1000


class _Accepted(SocketStream):
    """The server's end of a stream. It reads the hello before the first message."""

    def __init__(self, server: "StreamServer") -> None:
        super().__init__("stream from a client")
        self._server = server
        self._admission = server.admission
        self._greeted = False
        self._pending_bytes: int | None = 0
        """How much the client has sent, or None once it is authenticated."""
        self._is_foreign = False
        """True if the client has sent a different deployment ID, so none of its messages may reach the handler."""
        self._before_tls: Caller | None = None
        """The client that started TLS on this connection, as known before the handshake."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert self._socket is not None
        self._admission.pending_connections.enter(self.cancel, caller_at(self._socket))

    def _take(self, end: int, at: int = 0) -> int:
        if not self._greeted:
            at = self._take_hello(end)
            if not self._greeted:
                return at
        return super()._take(end, at)

    def _take_hello(self, end: int) -> int:
        """Handle the client's first bytes, and return how many were consumed. Raises VolumeError."""
        data = bytes(self._buffer[:end])
        assert self._socket is not None
        if data[0] == FIRST_BYTE and self._admission.tls is not None and self._before_tls is None:
            self._before_tls = caller_at(self._socket)
            self._socket = layer = self._admission.begin_tls(self._socket, self)
            layer.feed(data)
            return end
        if data.startswith(GRPC_CLIENT):
            self._server.on_grpc_client(self._detach_connection(), data)
            return end
        if (hello := read_hello(data)) is None:
            return 0
        self._greeted = True
        name, _, argument = hello[0].partition(" ")
        try:
            if name != RELAY_METHOD:
                self._serve(self._socket, name, argument)
                return hello[1]
            self._take_relayed(self._socket, argument)
        except (NotTrusted, InvalidRequest) as error:
            self.finish(error)
        return end

    def _serve(self, connection: asyncio.Transport, name: str, token: str) -> None:
        self._admission.admit(connection, who := caller_at(connection, token))
        if self._admission.policy.is_authenticated(who):
            self._server.add_authenticated(self)
            self._pending_bytes = None
        self._write(PING, b"")
        self._server.begin(self, name, who)

    def _begin_large(self, length: int, begin: memoryview) -> None:
        if self._pending_bytes is not None:
            raise self._too_much_data()
        super()._begin_large(length, begin)

    def _too_much_data(self) -> NotTrusted:
        if self._socket is not None:
            self._admission.policy.reject(caller_at(self._socket), TOO_MUCH_DATA)
        return NotTrusted(f"stream from a client: {TOO_MUCH_DATA}")

    def _on_packet(self, kind: int, payload: bytes) -> None:
        if self._pending_bytes is not None:
            self._pending_bytes += HEAD.size + len(payload)
            if self._pending_bytes > PENDING_BYTES_MAX:
                raise self._too_much_data()
        own = self._admission.deployment
        if kind == PING and own and payload not in (b"", own.encode()) and self._socket is not None:
            self._is_foreign = True
            self.finish(wrong_deployment(caller_at(self._socket).called))
        if not self._is_foreign:
            super()._on_packet(kind, payload)

    def _take_relayed(self, connection: asyncio.Transport, address: str) -> None:
        """Accept a relayed client as a new connection, which negotiates its own TLS."""
        self._admission.admit(connection, relay := caller_at(connection))
        if not relay.name:
            self._admission.policy.reject(relay, reason := "only a machine may pass a connection on")
            raise NotTrusted(reason)
        inner = relayed(connection, address if self._admission.policy.may_relay(relay) else relay.address)
        self._write(PING, b"")
        self._detach_connection().set_protocol(stream := self._server.accept())
        stream.connection_made(inner)

    def _detach_connection(self) -> asyncio.Transport:
        """Fail this stream, and return its connection, which stays open."""
        assert self._socket is not None
        connection, self._socket = self._socket, None
        self.connection_lost(None)
        return connection

    def _check_peer(self) -> None:
        if self._greeted:
            super()._check_peer()
        else:
            self._check_later()  # a ping would confuse a gRPC client

    def check_hello(self) -> None:
        if not self._greeted:
            self.fail(PeerUnavailable("open a stream: no hello in time"))

    def connection_lost(self, error: Exception | None) -> None:
        if isinstance(error, ssl.SSLError) and self._before_tls is not None and not self._greeted:
            self._admission.policy.reject(self._before_tls, explain_tls_error(error))
        super().connection_lost(error)
        self._server.forget(self)


class StreamServer:
    """The listener and the open streams of one port.
    `on_grpc_client` receives a gRPC client's connection and first bytes."""

    def __init__(
        self,
        handlers: Mapping[str, StreamHandler],
        on_grpc_client: Callable[[asyncio.Transport, bytes], None] = lambda connection, _: connection.abort(),
        admission: Admission | None = None,
    ) -> None:
        self.admission = admission or Admission()
        self.on_grpc_client = on_grpc_client
        self._handlers = handlers
        self._listener: asyncio.Server | None = None
        self._streams: dict[_Accepted, asyncio.Task[None] | None] = {}
        self._authenticated: set[_Accepted] = set()
        self.port = 0

    async def start(self, host: str, port: int = 0) -> None:
        loop = asyncio.get_running_loop()
        self._listener = await loop.create_server(self.accept, host, port, backlog=512)
        self.port = self._listener.sockets[0].getsockname()[1]

    def accept(self) -> _Accepted:
        stream = _Accepted(self)
        self._streams[stream] = None
        asyncio.get_running_loop().call_later(CONNECT_TIMEOUT_S, stream.check_hello)
        return stream

    def add_authenticated(self, stream: _Accepted) -> None:
        """Count the stream as authenticated. Raises PeerUnavailable at the connection limit."""
        if len(self._authenticated) >= _AUTHENTICATED_MAX:
            raise PeerUnavailable("open a stream: too many connections")
        self.admission.pending_connections.leave(stream.cancel)
        self._authenticated.add(stream)

    def forget(self, stream: _Accepted) -> None:
        self.admission.pending_connections.leave(stream.cancel)
        self._authenticated.discard(stream)
        self._streams.pop(stream, None)

    def begin(self, stream: _Accepted, name: str, who: Caller) -> None:
        """Start the handler of the method that the client has requested."""
        self._streams[stream] = asyncio.create_task(self._run(stream, name, who))

    async def _run(self, stream: _Accepted, method: str, who: Caller) -> None:
        set_caller(who)
        try:
            if method not in self._handlers:
                raise InvalidRequest(f"open a stream: no method is called {method!r}")
            await self._handlers[method](stream)
            stream.finish(None)
        except VolumeError as error:
            stream.finish(error)
        except DecodeError:
            stream.finish(InvalidRequest(f"{method}: the message cannot be decoded"))
        except Exception as error:
            events.error("rpc.bug", method=method, exc_info=error)
            stream.cancel()

    async def stop(self) -> None:
        if self._listener is not None:
            self._listener.close()
        tasks = [task for task in self._streams.values() if task is not None]
        for stream in list(self._streams):
            stream.cancel()
        await cancel_and_wait(*tasks)
