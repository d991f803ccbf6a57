"""Opens streams, with TLS if the deployment uses it."""

import asyncio
import ssl
from typing import Final, cast

from runtime.network.addresses import host_and_port
from runtime.rpc.admission import caller_at
from runtime.rpc.local_users import distrust
from runtime.rpc.socket_stream import SocketStream
from runtime.rpc.stream_format import ERROR, HEAD, RELAY_METHOD, WELCOME, hello_for
from runtime.tls.directory import ClientTls
from runtime.tls.layer import TlsLayer, explain_tls_error
from volume.errors import NotTrusted, PeerUnavailable, VolumeError, error_from_text
from volume.limits import CONNECT_TIMEOUT_S

_REFUSAL_BYTES_MAX: Final = 1000


class _Handshake(asyncio.BufferedProtocol):
    """The client's handshake: it sends a hello, and after the server's welcome passes the connection to the stream."""

    def __init__(
        self,
        stream: asyncio.BaseProtocol,
        hello: bytes,
        tls: ClientTls | None = None,
        owners: frozenset[int] | None = None,
    ) -> None:
        self.answer = b""
        self.done = asyncio.Event()
        self.refusal: VolumeError | None = None
        """Why one peer has rejected the other."""
        self.completed_tls_handshake = False
        self._stream = stream
        self._hello = hello
        self._tls = tls
        self._owners = owners
        self._expected = len(WELCOME)
        self._buffer = memoryview(bytearray(_REFUSAL_BYTES_MAX))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self.completed_tls_handshake = isinstance(transport, TlsLayer)
        if self._owners is not None and (error := distrust(caller_at(self._socket), self._owners)):
            self.refusal = error
            self._socket.abort()
            return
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
        if self.answer == WELCOME:
            self._socket.set_protocol(self._stream)
            self._stream.connection_made(self._socket)
            self.done.set()
        elif len(self.answer) == self._expected:
            length, kind = HEAD.unpack_from(self.answer)
            if kind == ERROR and len(self.answer) == HEAD.size and 0 < length <= _REFUSAL_BYTES_MAX:
                self._expected += length
                return
            if len(self.answer) > HEAD.size:
                self.refusal = error_from_text(self.answer[HEAD.size :].decode("utf-8", "replace"))
            self._socket.abort()

    def connection_lost(self, error: Exception | None) -> None:
        # WRONG_VERSION_NUMBER means that the peer does not speak TLS at all.
        if isinstance(error, ssl.SSLError) and error.reason != "WRONG_VERSION_NUMBER":
            self.refusal = NotTrusted(explain_tls_error(error))
        self.done.set()

    async def ask(self, host: str, port: int, context: ssl.SSLContext | None = None) -> bytes:
        """Connect, and return the server's first bytes, or fewer if it closes the connection. Raises NotTrusted."""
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


async def open_relay(address: str, caller: str, tls: ClientTls, end: asyncio.BaseProtocol) -> None:
    """Connect `end` to a server that attributes its bytes to the client at the address `caller`.
    Raises OSError, VolumeError."""
    handshake = _Handshake(end, hello_for(f"{RELAY_METHOD} {caller}"), tls)
    if await handshake.ask(*host_and_port(address), await tls.client_context(address)) != WELCOME:
        raise PeerUnavailable(f"relay to {address}: the peer closed the connection")


def connect(
    address: str,
    method: str,
    tls: ClientTls | None = None,
    token: str = "",
    deployment: str = "",
    owners: frozenset[int] | None = None,
) -> SocketStream:
    """Open a stream. It is usable immediately: `send` and `receive` wait for the connection.

    A server on loopback needs a certificate, or must run as one of `owners` if they are given.
    """
    doing = f"{method} at {address}"
    stream = SocketStream(doing)
    hello = hello_for(f"{method} {token}" if token else method, deployment)

    async def reach_with_tls(tls: ClientTls, host: str, port: int) -> bool:
        """Connect with TLS. Return False if the peer has no TLS, and the deployment still accepts plaintext."""
        handshake = _Handshake(stream, hello, tls)
        if await handshake.ask(host, port, await tls.client_context(address)) == WELCOME:
            return True
        if handshake.completed_tls_handshake or not tls.policy.accepts_plain:
            raise PeerUnavailable(
                f"{doing}: the peer closed the connection: it is stopping, or does not speak TLS"
            )
        return False

    async def reach(host: str, port: int) -> None:
        if tls is not None and await reach_with_tls(tls, host, port):
            return
        if await _Handshake(stream, hello, tls, owners).ask(host, port) != WELCOME:
            raise PeerUnavailable(f"{doing}: the peer does not accept streams")

    async def establish() -> None:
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

    stream.connecting = asyncio.ensure_future(establish())
    return stream
