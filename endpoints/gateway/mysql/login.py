"""MySQL authentication, from the client to the gateway and from the gateway to the server.

The gateway cannot verify a password. It obtains the password as a server with an empty cache would, and the
server verifies it. native_login.py has the alternative for accounts with mysql_native_password.

The gateway keeps the password for the session, because a proof of caching_sha2_password cannot be used twice.
"""

import secrets
import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from endpoints.gateway.connection import Connection
from endpoints.gateway.mysql import handshake
from endpoints.gateway.mysql.handshake import (
    CLEAR,
    NATIVE,
    SHA2,
    SHA256,
    AuthResponse,
    Greeting,
    HandshakeResponse,
)
from endpoints.gateway.mysql.packets import (
    EOF,
    ERROR,
    HEADER_BYTES,
    MORE_DATA,
    OK,
    PayloadReader,
    Refused,
    mysql_error,
    number,
    packet,
)

LOGIN_S: Final = 10.0
_LOGIN_BYTES_MAX: Final = 80 * 1024
"""MySQL allows 64 KiB of attributes."""
_OAEP: Final = padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None)


@dataclass(frozen=True, slots=True)
class Credentials:
    """A client's handshake response and password, kept for logging in again."""

    hello: HandshakeResponse
    password: bytes = field(repr=False)
    native_hash: bytes = field(default=b"", repr=False)
    """SHA1(password), if the client has logged in with mysql_native_password. `password` is then empty."""


class LoginExchange:
    """The exchange of sequence-numbered packets during a login."""

    def __init__(self, connection: Connection, sequence: int = 0) -> None:
        self.connection: Final = connection
        self._sequence = sequence

    def send(self, payload: bytes) -> None:
        self.connection.write(packet(payload, self._sequence))
        self._sequence += 1

    async def receive(self) -> bytes:
        """Raises ValueError and ConnectionError."""
        header = await self.connection.read(HEADER_BYTES)
        if number(header[:3]) > _LOGIN_BYTES_MAX or header[3] != self._sequence & 0xFF:
            raise ValueError("this is no packet of a login")
        self._sequence += 1
        return await self.connection.read(number(header[:3]))

    def end_login(self) -> None:
        """Reset the sequence number, because the next packet is the response to a command."""
        self._sequence = 1

    async def ask(self, payload: bytes) -> bytes:
        self.send(payload)
        return await self.receive()


def new_nonce() -> bytes:
    return secrets.token_urlsafe(handshake.NONCE_BYTES).encode()[: handshake.NONCE_BYTES]


def denied(hello: HandshakeResponse, reason: str) -> Refused:
    return mysql_error(
        1045, "28000", f"Access denied for user '{hello.user.decode(errors='replace')}': {reason}"
    )


@cache
def _own_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


async def password_of(
    client: LoginExchange, hello: HandshakeResponse, proof: AuthResponse | None, nonce: bytes
) -> bytes:
    """Obtain the client's password. Raises Refused, ValueError and ConnectionError."""
    if proof and proof.method == CLEAR and client.connection.has_tls:
        return proof.data.removesuffix(b"\0")
    if proof is None or proof.method != SHA2:
        proof = AuthResponse(SHA2, await client.ask(handshake.switch_to(SHA2, nonce)))
    if proof.data in (b"", b"\0"):
        return b""
    sent = await client.ask(handshake.SEND_PASSWORD)
    if client.connection.has_tls:
        return sent.removesuffix(b"\0")
    if sent == handshake.SEND_KEY:
        form = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        sent = await client.ask(bytes([MORE_DATA]) + _own_key().public_key().public_bytes(*form))
    with suppress(ValueError):
        return handshake.masked(_own_key().decrypt(sent, _OAEP), nonce).removesuffix(b"\0")
    raise denied(hello, "use TLS, or let the client ask for the gateway's public key")


async def greeting_of(server: LoginExchange) -> Greeting:
    return handshake.read_greeting(_checked(await server.receive()))


async def log_in(server: LoginExchange, nonce: bytes, credentials: Credentials, tls: ssl.SSLContext) -> bytes:
    """Log in, and return the server's OK packet. TLS is used exactly if the client uses it, so that REQUIRE
    SSL keeps its meaning.
    """
    hello, password = credentials.hello, credentials.password
    if hello.flags & handshake.TLS:
        server.send(hello.start())
        await server.connection.start_tls(tls)
    answer = await server.ask(hello.payload(handshake.scramble(SHA2, password, nonce)))
    if answer[0] == EOF:
        fields = PayloadReader(answer[1:])
        method, nonce = fields.text(), fields.take(min(fields.left, handshake.NONCE_BYTES))
        if method == SHA256:
            answer = await _send_password(server, password, nonce, bytes([MORE_DATA]))
        elif method == NATIVE and credentials.native_hash:
            answer = await server.ask(handshake.native_scramble(credentials.native_hash, nonce))
        elif method in (SHA2, NATIVE):
            answer = await server.ask(handshake.scramble(method, password, nonce))
        else:
            raise denied(
                hello, f"the gateway does not support {method.decode()}: use the instance's own port"
            )
    if answer == handshake.IS_CACHED:
        answer = await server.receive()
    elif answer == handshake.SEND_PASSWORD:
        answer = await _send_password(server, password, nonce, handshake.SEND_KEY)
    if _checked(answer)[0] != OK:
        raise denied(hello, "the gateway supports only passwords: use the instance's own port")
    return answer


async def _send_password(server: LoginExchange, password: bytes, nonce: bytes, send_key: bytes) -> bytes:
    if server.connection.has_tls or not password:
        return await server.ask(password + b"\0")
    key = serialization.load_pem_public_key(_checked(await server.ask(send_key))[1:])
    assert isinstance(key, rsa.RSAPublicKey)
    return await server.ask(key.encrypt(handshake.masked(password + b"\0", nonce), _OAEP))


def _checked(payload: bytes) -> bytes:
    if payload[0] == ERROR:
        raise Refused(payload)
    return payload
