"""Long-lived streams over sockets, plain or with TLS. A message costs much less than over gRPC.

    hello, client to server   8 bytes "SXSTREAM", u16 STREAM_FORMAT, u16 size of the name, the name: "METHOD", or
                              "PROCESS@METHOD" if the client knows which process it expects; then " TOKEN" if it has one
    welcome, server to client a ping, or an error if the client is refused. Release 0.1.0 sends none
    then, both ways           u32 size of the payload, u8 kind, payload

    kind      payload
    0 message any bytes
    1 end     empty; this end sends no more messages
    2 error   "ClassName: message", the VolumeError that the server's handler has raised
    3 ping    empty; an end sends it when it has sent no other packet for PING_S

Integers are little-endian. If one end hears nothing for SILENCE_S, it gives up the stream. Measured against gRPC (a
batch to six processes and back, 2 cores): 0.18 instead of 1.16 ms, and 0.6 instead of 2.7 ms of CPU time over all seven
processes.
"""

import asyncio
import socket
import ssl
import struct
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, cast

from google.protobuf.message import DecodeError

from runtime.addresses import host_and_port
from runtime.callers import Caller, set_caller
from runtime.clock import until_tick
from runtime.door import Door, caller_at
from runtime.events import get_logger
from runtime.tls import ClientTls
from runtime.tls_layer import FIRST_BYTE, TlsLayer, explained
from runtime.transport import StreamHandler, Taker
from volume.errors import (
    InvalidRequest,
    NotTrusted,
    PeerUnavailable,
    UnknownFormat,
    VolumeError,
    error_as_text,
    error_from_text,
)
from volume.limits import CONNECT_TIMEOUT_S, MESSAGE_BYTES_MAX, MIB

events = get_logger("runtime.stream")

STREAM_FORMAT: Final = 1
_MAGIC: Final = b"SXSTREAM"
_HELLO: Final = struct.Struct("<8sHH")
_HEAD: Final = struct.Struct("<IB")
assert _HEAD.size == 5

_MESSAGE, _END, _ERROR, _PING = range(4)
_METHOD_BYTES_MAX: Final = 400
_REFUSAL_BYTES_MAX: Final = 1000
_WELCOME: Final = _HEAD.pack(0, _PING)

_GRPC_CLIENT: Final = b"PRI * HT"
"""The first bytes of a gRPC client."""
_GRPC_SERVER: Final = b"\4\0"
"""The fourth and fifth byte of a gRPC server: type and flags of HTTP/2's frame SETTINGS."""

PING_S: Final = 2.0
SILENCE_S: Final = 8.0
"""A peer that is silent for this long is lost. It has sent neither data nor four pings."""

_UNREAD_BYTES_MAX: Final = 4 * MIB
"""While more bytes than this wait for `receive`, the socket is not read. That slows the sender down."""

_UNSENT_BYTES_MAX: Final = 1 * MIB
"""While the socket has more bytes than this to send, `send` waits."""

_CONNECTIONS_MAX: Final = 1000
_COPY_BYTES_MAX: Final = 64 * 1024
"""Up to this size, head and payload are written in one piece. Copying costs less than a second write."""


_BUFFER_BYTES: Final = 64 * 1024
"""The size of the read buffer. A larger message is read into memory of its own."""

_spare: Final[deque[bytearray]] = deque(maxlen=2)
"""Memory that held large messages. Using it again saves clearing it, and its page faults. `_check_peer` frees it."""


class SocketStream(asyncio.BufferedProtocol):
    """One end of a stream (runtime.transport.Stream). It is also the protocol object that asyncio calls."""

    def __init__(self, doing: str) -> None:
        self._doing = doing
        self.greeting = b""
        """The bytes that are sent first."""
        self._loop = asyncio.get_running_loop()
        self._socket: asyncio.Transport | None = None
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))
        self._filled = 0
        """The buffer begins with this many bytes of a packet that is not complete yet."""
        self._large: memoryview | None = None
        """Memory for the payload of a message that is larger than the buffer. `_large_filled` bytes of it have come."""
        self._large_filled = 0
        self._arrived: deque[bytes] = deque()
        self._arrived_bytes = 0
        self._receiver: asyncio.Future[None] | None = None
        self._taker: Taker | None = None
        self._room: asyncio.Future[None] | None = self._loop.create_future()
        """While this is not None, `send` waits for it: for the connection, or until the socket has sent enough."""
        self._reading = True
        self._ended = False
        self._broken: VolumeError | None = None
        self._heard = self._loop.time()
        self._has_sent = False
        """Has anything been sent since the last `_check_peer`?"""
        self._timer: asyncio.TimerHandle | None = None
        self.connecting: asyncio.Future[None] | None = None
        """The task that connects. It is only kept so that it is not garbage-collected."""

    # runtime.transport.Stream

    async def send(self, message: bytes) -> None:
        """Raises PeerUnavailable once the stream is broken."""
        if len(message) > MESSAGE_BYTES_MAX:
            raise InvalidRequest(f"{self._doing}: {len(message)} bytes in one message")
        while self._room is not None and self._broken is None:
            await asyncio.wait([self._room])
        if self._broken is not None:
            raise self._broken
        self._write(_MESSAGE, message)

    @property
    def has_room(self) -> bool:
        return self._room is None and self._broken is None

    def send_at_once(self, message: bytes) -> None:
        assert self._room is None and self._broken is None
        assert len(message) <= MESSAGE_BYTES_MAX
        self._write(_MESSAGE, message)

    async def receive(self, take: Taker | None = None) -> bytes | None:
        if take is not None:
            self._offer(take)
        while not self._arrived:
            if self._ended:
                return None
            if self._broken is not None:
                raise self._broken
            self._receiver, self._taker = self._loop.create_future(), take
            try:
                await self._receiver
            finally:
                self._receiver = self._taker = None
        return self._pop()

    def _offer(self, take: Taker) -> None:
        arrived = self._arrived
        while arrived and take(arrived[0], len(arrived) > 1):
            self._pop()

    def _pop(self) -> bytes:
        message = self._arrived.popleft()
        self._arrived_bytes -= len(message)
        if not self._reading and self._arrived_bytes <= _UNREAD_BYTES_MAX and self._socket is not None:
            self._reading = True
            self._heard = self._loop.time()  # until now we did not read, so we could not hear the peer
            self._socket.resume_reading()
        return message

    def cancel(self) -> None:
        self.fail(PeerUnavailable(f"{self._doing}: cancelled"))

    # The socket's side

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._socket.set_write_buffer_limits(high=_UNSENT_BYTES_MAX)
        transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._broken is not None:
            self._socket.abort()
            return
        self._heard = self._loop.time()
        self._check_later()
        if self.greeting:
            self._socket.write(self.greeting)
        self.resume_writing()

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._large is not None:
            return self._large[self._large_filled :]
        return self._buffer[self._filled :] if self._filled else self._buffer

    def buffer_updated(self, size: int) -> None:
        self._heard = self._loop.time()
        if self._took_alone(size):
            return
        if self._large is not None:
            self._large_filled += size
            if self._large_filled < len(self._large):
                return
            _spare.append(cast(bytearray, self._large.obj))
            message, self._large = bytes(self._large), None
            self._on_packet(_MESSAGE, message)
        else:
            end = self._filled + size
            try:
                rest = self._take(end)
            except VolumeError as error:
                self.fail(error)
                return
            if rest == end:
                self._filled = 0
            elif self._large is None:
                self._buffer[: end - rest] = self._buffer[rest:end]
                self._filled = end - rest
        if self._taker is not None and self._receiver is not None and not self._receiver.done():
            try:
                self._offer(self._taker)
            except Exception as error:
                self._receiver.set_exception(error)
        if self._arrived:
            self._wake()
            if self._reading and self._arrived_bytes > _UNREAD_BYTES_MAX and self._socket is not None:
                self._reading = False
                self._socket.pause_reading()

    def _took_alone(self, size: int) -> bool:
        """The short way for the usual read: exactly one message, for which a taker waits."""
        take, receiver = self._taker, self._receiver
        if take is None or receiver is None or receiver.done() or self._filled or self._large is not None:
            return False
        length, kind = _HEAD.unpack_from(self._buffer)
        if kind != _MESSAGE or _HEAD.size + length != size:
            return False
        try:
            return take(self._buffer[_HEAD.size : size].tobytes(), False)
        except Exception as error:
            receiver.set_exception(error)
            return True

    def _take(self, end: int, at: int = 0) -> int:
        """Take the complete packets between `at` and `end` of the buffer. Returns where the rest begins."""
        buffer = self._buffer
        while end - at >= _HEAD.size:
            length, kind = _HEAD.unpack_from(buffer, at)
            is_large = _HEAD.size + length > _BUFFER_BYTES
            if length > MESSAGE_BYTES_MAX or kind > _PING or (is_large and kind != _MESSAGE):
                raise InvalidRequest(f"{self._doing}: kind {kind} of {length} bytes is no message")
            begin = at + _HEAD.size
            if begin + length > end:
                if is_large:
                    self._begin_large(length, buffer[begin:end])
                return at
            self._on_packet(kind, buffer[begin : begin + length].tobytes())
            at = begin + length
        return at

    def _begin_large(self, length: int, begin: memoryview) -> None:
        memory = _spare.pop() if _spare else bytearray()
        self._large = memoryview(memory if len(memory) >= length else bytearray(length))[:length]
        self._large[: len(begin)] = begin
        self._large_filled = len(begin)
        self._filled = 0

    def _on_packet(self, kind: int, payload: bytes) -> None:
        if kind == _MESSAGE:
            self._arrived.append(payload)
            self._arrived_bytes += len(payload)
        elif kind == _END:
            self._ended = True
            self._wake()
        elif kind == _ERROR:
            raise error_from_text(payload.decode("utf-8", "replace"))

    def _wake(self) -> None:
        if self._receiver is not None and not self._receiver.done():
            self._receiver.set_result(None)

    def pause_writing(self) -> None:
        self._room = self._loop.create_future()

    def resume_writing(self) -> None:
        room, self._room = self._room, None
        if room is not None and not room.done():
            room.set_result(None)

    def connection_lost(self, error: Exception | None) -> None:
        self.fail(PeerUnavailable(f"{self._doing}: {error or 'the connection was closed'}"))

    # Both

    def _write(self, kind: int, payload: bytes) -> None:
        if self._socket is None or self._socket.is_closing():
            return
        self._has_sent = True
        head = _HEAD.pack(len(payload), kind)
        if len(payload) <= _COPY_BYTES_MAX:
            self._socket.write(head + payload)
        else:
            self._socket.writelines((head, payload))

    def _check_peer(self) -> None:
        """Break the stream if the other end is silent. Send a ping if we have sent nothing, so that the other end hears us."""
        _spare.clear()
        if self._broken is not None:
            return
        silent = self._loop.time() - self._heard
        if silent >= SILENCE_S and self._reading:
            self.fail(PeerUnavailable(f"{self._doing}: no sign of life for {silent:.0f} s"))
            return
        if not self._has_sent:
            self._write(_PING, b"")
        self._has_sent = False
        self._check_later()

    def _check_later(self) -> None:
        self._timer = self._loop.call_later(until_tick(PING_S), self._check_peer)

    def fail(self, why: VolumeError) -> None:
        """Break the stream. `send` and `receive` raise at both ends from now on, and messages under way are lost."""
        if self._broken is not None:
            return
        self._broken = why
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._socket.abort()
        self._wake()
        self.resume_writing()

    def finish(self, error: VolumeError | None) -> None:
        """Close the stream after its handler is done. The other end gets the remaining messages, and the error if any."""
        if error is None:
            self._write(_END, b"")
        else:
            self._write(_ERROR, error_as_text(error).encode())
        if self._socket is not None:
            self._socket.close()


class _Accepted(SocketStream):
    """The server's end of a stream. It reads the hello before the first message."""

    def __init__(self, server: "StreamServer") -> None:
        super().__init__("stream from a client")
        self._server = server
        self._greeted = False
        self._before_tls: Caller | None = None
        """Who has begun TLS on this connection."""

    def _take(self, end: int, at: int = 0) -> int:
        if not self._greeted:
            at = self._take_hello(end)
            if not self._greeted:
                return at
        return super()._take(end, at)

    def _take_hello(self, end: int) -> int:
        """Begin to serve once the client has named a method. Raises InvalidRequest, UnknownFormat."""
        data = bytes(self._buffer[:end])
        assert self._socket is not None
        if data[0] == FIRST_BYTE and self._server.door.tls is not None and self._before_tls is None:
            self._before_tls = caller_at(self._socket)
            self._socket = layer = self._server.door.begin_tls(self._socket, self)
            layer.feed(data)
            return end
        if data.startswith(_GRPC_CLIENT):
            self._hand_over(data)
            return 0
        if not any(known.startswith(data[: len(known)]) for known in (_MAGIC, _GRPC_CLIENT)):
            raise InvalidRequest("open a stream: the peer does not speak our protocol")
        if end < _HELLO.size:
            return 0
        _, version, size = _HELLO.unpack_from(data)
        if version != STREAM_FORMAT:
            raise UnknownFormat(f"open a stream: format {version}, this release knows {STREAM_FORMAT}")
        if size > _METHOD_BYTES_MAX:
            raise InvalidRequest(f"open a stream: a method's name of {size} bytes")
        if end < _HELLO.size + size:
            return 0
        self._greeted = True
        name, _, token = data[_HELLO.size : _HELLO.size + size].decode("ascii", "replace").partition(" ")
        who = caller_at(self._socket, token)
        try:
            self._server.door.admit(self._socket, who)
        except NotTrusted as error:
            self.finish(error)
            return end
        self._write(_PING, b"")
        self._server.begin(self, name, who)
        return _HELLO.size + int(size)

    def _hand_over(self, received: bytes) -> None:
        """End this stream, and leave its connection to gRPC."""
        assert self._socket is not None
        connection, self._socket = self._socket, None
        self.connection_lost(None)
        self._server.on_grpc_client(connection, received)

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
            self._server.door.refused(self._before_tls, explained(error))
        super().connection_lost(error)
        self._server.streams.pop(self, None)


class StreamServer:
    """Answers streams until it is stopped. `on_grpc_client` gets the connection and the first bytes of such a client."""

    def __init__(
        self,
        handlers: Mapping[str, StreamHandler],
        on_grpc_client: Callable[[asyncio.Transport, bytes], None] = lambda connection, _: connection.abort(),
        door: Door | None = None,
    ) -> None:
        self.door = door or Door()
        self.on_grpc_client = on_grpc_client
        self._handlers = handlers
        self._listener: asyncio.Server | None = None
        self.streams: dict[_Accepted, asyncio.Task[None] | None] = {}
        self.port = 0
        self.process = uuid.uuid4().hex

    async def start(self, host: str, port: int = 0) -> None:
        loop = asyncio.get_running_loop()
        self._listener = await loop.create_server(self._accept, host, port, backlog=512)
        self.port = self._listener.sockets[0].getsockname()[1]

    def _accept(self) -> asyncio.BufferedProtocol:
        stream = _Accepted(self)
        if len(self.streams) >= _CONNECTIONS_MAX:
            stream.cancel()
        else:
            self.streams[stream] = None
            asyncio.get_running_loop().call_later(CONNECT_TIMEOUT_S, stream.check_hello)
        return stream

    def begin(self, stream: _Accepted, name: str, who: Caller) -> None:
        """Serve the method that the client has named."""
        self.streams[stream] = asyncio.create_task(self._run(stream, name, who))

    async def _run(self, stream: _Accepted, name: str, who: Caller) -> None:
        set_caller(who)
        process, _, method = name.rpartition("@")
        try:
            if process not in ("", self.process):
                # Another process had our port before. Its clients must not take our answers for answers of that process.
                raise PeerUnavailable("open a stream: it was meant for a process that is gone")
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
        tasks = [task for task in self.streams.values() if task is not None]
        for stream in list(self.streams):
            stream.cancel()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class _Opening(asyncio.BufferedProtocol):
    """Sends a hello, and reads the server's first bytes. After a welcome, the stream takes the connection over."""

    def __init__(self, stream: SocketStream, hello: bytes, tls: ClientTls | None = None) -> None:
        self.answer = b""
        self.done = asyncio.Event()
        self.refusal: VolumeError | None = None
        """Why one end does not trust the other."""
        self.has_shaken_hands = False
        self._stream = stream
        self._hello = hello
        self._tls = tls
        self._expected = len(_WELCOME)
        self._buffer = memoryview(bytearray(_REFUSAL_BYTES_MAX))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self.has_shaken_hands = isinstance(transport, TlsLayer)
        if self._tls is not None:
            name = transport.peer_name if isinstance(transport, TlsLayer) else None
            if refusal := self._tls.policy.refusal(name):
                self.refusal = NotTrusted(refusal)
                self._socket.abort()
                return
            self._tls.watch(self._socket, name)
        self._socket.write(self._hello)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[: self._expected - len(self.answer)]

    def buffer_updated(self, size: int) -> None:
        self.answer += self._buffer[:size]
        if self.answer == _WELCOME:
            self._socket.set_protocol(self._stream)
            self._stream.connection_made(self._socket)
            self.done.set()
        elif len(self.answer) == self._expected:
            length, kind = _HEAD.unpack_from(self.answer)
            if kind == _ERROR and len(self.answer) == _HEAD.size and 0 < length <= _REFUSAL_BYTES_MAX:
                self._expected += length
                return
            if len(self.answer) > _HEAD.size:
                self.refusal = error_from_text(self.answer[_HEAD.size :].decode("utf-8", "replace"))
            self._socket.abort()

    def connection_lost(self, error: Exception | None) -> None:
        if (
            isinstance(error, ssl.SSLError) and error.reason != "WRONG_VERSION_NUMBER"
        ):  # that is no TLS at all
            self.refusal = NotTrusted(explained(error))
        self.done.set()

    async def ask(self, host: str, port: int, context: ssl.SSLContext | None = None) -> bytes:
        """The server's first bytes; fewer or none if it closes the connection. Raises NotTrusted."""
        protocol = self if context is None else TlsLayer(context, self, self.connection_made)
        connection, _ = await asyncio.get_running_loop().create_connection(lambda: protocol, host, port)
        try:
            await self.done.wait()
        except asyncio.CancelledError:
            connection.abort()
            raise
        if self.refusal:
            raise type(self.refusal)(f"connect to {host}:{port}: {self.refusal}")
        return self.answer


def _hello(name: str) -> bytes:
    return _HELLO.pack(_MAGIC, STREAM_FORMAT, len(name.encode())) + name.encode()


def connect(
    address: str,
    method: str,
    locate: Callable[[], Awaitable[tuple[int, str]]] | None = None,
    tls: ClientTls | None = None,
    token: str = "",
) -> SocketStream:
    """Open a stream. It can be used at once: `send` and `receive` wait for the connection.

    `locate` is called if the address speaks only gRPC. It returns the port of the streams, and the name of their process.
    """
    doing = f"{method} at {address}"
    stream = SocketStream(doing)
    hello = _hello(f"{method} {token}" if token else method)

    async def reach_with_tls(tls: ClientTls, host: str, port: int) -> bool:
        """False if the peer has no TLS, and the cluster still accepts that."""
        opening = _Opening(stream, hello, tls)
        if await opening.ask(host, port, await tls.client_context(address)) == _WELCOME:
            return True
        if opening.has_shaken_hands or not tls.policy.accepts_plain:
            raise PeerUnavailable(f"{doing}: the peer has hung up: it is stopping, or does not speak TLS")
        return False

    async def reach(host: str, port: int) -> None:
        if tls is not None and await reach_with_tls(tls, host, port):
            return
        # A gRPC server may hang up on our hello without a word. To a silent client it speaks first.
        answer = await _Opening(stream, hello, tls).ask(host, port) or await _Opening(stream, b"").ask(
            host, port
        )
        if answer == _WELCOME:
            return
        if locate is None or answer[3:] != _GRPC_SERVER:
            raise PeerUnavailable(f"{doing}: the peer does not accept streams")
        port, process = await locate()
        stream.greeting = _hello(f"{process}@{method}")
        await asyncio.get_running_loop().create_connection(lambda: stream, host, port)

    async def go() -> None:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await reach(*host_and_port(address))
        except VolumeError as error:
            stream.fail(error)
        except Exception as error:  # nobody awaits this task, so it must not raise
            stream.fail(PeerUnavailable(f"{doing}: {str(error) or 'no connection in time'}"))
        except asyncio.CancelledError:
            stream.cancel()
            raise

    stream.connecting = asyncio.ensure_future(go())
    return stream
