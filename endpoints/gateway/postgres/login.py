"""Logs a session in at a writer: first together with the client, and later with the keys from its SCRAM
proof.
"""

import asyncio
import secrets
from typing import Final, NamedTuple

from cluster.routing.endpoint import Target
from endpoints.gateway.connection import Connection
from endpoints.gateway.postgres.messages import (
    ASKS_FOR_TLS,
    HEAD,
    MESSAGE_BYTES_MAX,
    OPENING,
    OPENING_BYTES_MAX,
    BadMessage,
    Startup,
    fatal,
    field,
    message,
)
from endpoints.gateway.postgres.scram import BOUND, PLAIN, Proof, ScramClient, ScramKeys, ScramServer
from endpoints.gateway.postgres.shared_state import SharedState
from runtime.network.addresses import is_loopback

CLIENT_S: Final = 10.0
"""How long a client may take for each step of its login."""

_OK, _SASL, _SASL_CONTINUE, _SASL_ENDS = (number.to_bytes(4, "big") for number in (0, 10, 11, 12))
_TRANSIENT: Final = (b"57P01", b"57P02", b"57P03")
TOO_MANY: Final = b"53300"


class SessionRefused(Exception):
    """The session must be closed with this ErrorResponse."""

    def __init__(self, response: bytes) -> None:
        self.response = response


class LoginResult(NamedTuple):
    """The result of a successful login."""

    messages: bytes
    """The messages that a client receives at its first login, up to ReadyForQuery."""
    key: bytes
    """The cancel key on this server."""
    parameters: dict[bytes, bytes]
    """The ParameterStatus messages, by name."""


async def read_message(connection: Connection, bytes_max: int = MESSAGE_BYTES_MAX) -> bytes:
    length = HEAD.unpack(await connection.peek(HEAD.size))[1]
    if not 4 <= length <= bytes_max:
        raise BadMessage(f"invalid message length {length}")
    return await connection.read(1 + length)


def record_parameter(parameters: dict[bytes, bytes], whole: bytes) -> None:
    parameters[whole[HEAD.size :].partition(b"\0")[0]] = whole


class ClientLogin:
    """The authentication of one session. It keeps the SCRAM keys for logging in at later writers."""

    def __init__(self, client: Connection, startup: Startup, shared_state: SharedState) -> None:
        self._client = client
        self._startup = startup
        self._shared_state = shared_state
        self._proof: Proof | None = None
        self._keys: ScramKeys | None = None
        self._is_authenticated = False

    async def greet(self, server: Connection, *, verifies: bool = True) -> None:
        """Send the startup message. TLS is used exactly if the client uses it, so that the server's
        authentication rules mean the same as without a gateway.
        """
        if self._client.has_tls:
            server.write(OPENING.pack(OPENING.size, ASKS_FOR_TLS))
            if await server.read(1) == b"S":
                await server.start_tls(self._shared_state.tls.for_engines(verifies=verifies))
            elif not is_loopback(server.host):
                raise SessionRefused(fatal("08004", "the writer does not accept TLS"))
        server.write(self._startup.packet)

    async def enter(self, server: Connection, writer: Target) -> LoginResult | None:
        """Authenticate, after `greet`.

        Returns None if the server requires a method that only the client can answer, and leaves the server's
        request unread. Raises SessionRefused, BadMessage, and OSError if a retry may succeed.
        """
        unsent, key, parameters = b"", b"", dict[bytes, bytes]()
        while True:
            whole = await self._from_server(server)
            kind, body = whole[:1], whole[HEAD.size :]
            if kind == b"R" and body[:4] == _SASL and PLAIN in body[4:].split(b"\0"):
                unsent = await self._scram(server, writer, unsent)
                continue
            if kind == b"R" and body != _OK:
                if self._is_authenticated or self._proof:
                    raise SessionRefused(
                        fatal("08006", "the writer now requires another authentication method")
                    )
                server.unread[:0] = unsent + whole
                return None
            if kind != b"v" or not self._proof:
                unsent += whole
            if kind == b"K":
                key = body
            elif kind == b"S":
                record_parameter(parameters, whole)
            elif kind == b"Z":
                self._is_authenticated = True
                return LoginResult(unsent, key, parameters)

    async def _from_server(self, server: Connection) -> bytes:
        whole = await read_message(server)
        if whole[:1] != b"E":
            return whole
        if field(whole, b"C") in _TRANSIENT:
            raise ConnectionRefusedError("the writer is starting or shutting down")
        raise SessionRefused(whole)

    async def _scram(self, server: Connection, writer: Target, unsent: bytes) -> bytes:
        """Run the SCRAM exchange. `unsent` and the result are the messages not yet sent to the client."""
        login = ScramClient(_nonce())
        server.write(message(b"p", login.initial))
        salting = login.salting((await self._from_server(server))[HEAD.size + 4 :])
        if self._proof is None:
            if self._is_authenticated:
                raise SessionRefused(fatal("08006", "the writer now requires a password: reconnect"))
            self._proof = await self._check_client(unsent, salting)
        if self._keys is None:
            self._keys = self._proof.keys(await self._shared_state.verifier(writer, self._startup.user))
        server.write(message(b"p", login.final(self._keys)))
        if not login.is_confirmed(self._keys, (await self._from_server(server))[HEAD.size + 4 :]):
            raise SessionRefused(fatal("28000", "the writer does not know this role's password"))
        return message(b"R", _SASL_ENDS + self._proof.confirmation(self._keys))

    async def _check_client(self, unsent: bytes, salting: bytes) -> Proof:
        certificate = (
            self._client.transport.get_extra_info("sslcontext").digest if self._client.has_tls else b""
        )
        mechanisms = b"\0".join([BOUND, PLAIN] if certificate else [PLAIN])
        initial = await self._ask_client(unsent + message(b"R", _SASL + mechanisms + b"\0\0"))
        check = ScramServer(initial, salting, _nonce(), certificate)
        return check.proof(await self._ask_client(message(b"R", _SASL_CONTINUE + check.challenge)))

    async def _ask_client(self, request: bytes) -> bytes:
        self._client.write(request)
        try:
            async with asyncio.timeout(CLIENT_S):
                whole = await read_message(self._client, OPENING_BYTES_MAX)
        except OSError:
            raise SessionRefused(fatal("08P01", "the client has not finished its login")) from None
        if whole[:1] != b"p":
            raise BadMessage("expected a SASL response")
        return whole[HEAD.size :]


def _nonce() -> bytes:
    return secrets.token_urlsafe(18).encode()
