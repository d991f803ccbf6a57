"""The packets of MySQL's connection phase. Pure. Parsing functions raise ValueError."""

import hashlib
from itertools import cycle
from typing import Final, NamedTuple

from endpoints.gateway.mysql.packets import AUTOCOMMIT, EOF, PayloadReader, counted

WITH_SCHEMA: Final = 1 << 3
PROTOCOL_41: Final = 1 << 9
TLS: Final = 1 << 11
MULTI_STATEMENTS: Final = 1 << 16
_COMPRESSION: Final = 1 << 5
_SECURE: Final = 1 << 15
_METHODS: Final = 1 << 19
_ATTRIBUTES: Final = 1 << 20
_LONG_PROOF: Final = 1 << 21

OFFERED: Final = (1 << 24) - 1 & ~_COMPRESSION
"""The capability flags that the gateway offers. Higher bits change the packet format: results without EOF or
column metadata, zstd, query attributes and multi-factor authentication.
"""

SHA2: Final = b"caching_sha2_password"
CLEAR: Final = b"mysql_clear_password"
NATIVE: Final = b"mysql_native_password"
SHA256: Final = b"sha256_password"

# The steps of caching_sha2_password
SEND_KEY: Final = b"\x02"
IS_CACHED: Final = b"\x01\x03"
SEND_PASSWORD: Final = b"\x01\x04"

NONCE_BYTES: Final = 20
TLS_REQUEST_BYTES: Final = 32


class ServerTraits(NamedTuple):
    """The server properties that a greeting announces."""

    version: bytes = b"8.4.0"
    collation: int = 255
    status: int = AUTOCOMMIT


class Greeting(NamedTuple):
    """The server's initial handshake packet."""

    server: ServerTraits
    connection_id: int
    nonce: bytes

    def payload(self) -> bytes:
        flags, server = OFFERED.to_bytes(4, "little"), self.server
        return b"".join(
            (
                b"\x0a" + server.version + b"\0" + self.connection_id.to_bytes(4, "little"),
                self.nonce[:8] + b"\0" + flags[:2] + bytes([server.collation]),
                server.status.to_bytes(2, "little") + flags[2:] + bytes([NONCE_BYTES + 1]) + bytes(10),
                self.nonce[8:] + b"\0" + SHA2 + b"\0",
            )
        )


def read_greeting(payload: bytes) -> Greeting:
    fields = PayloadReader(payload[1:])
    version, connection_id, nonce = fields.text(), fields.fixed(4), fields.take(11)[:8]
    server = ServerTraits(version, fields.fixed(1), fields.fixed(2))
    return Greeting(server, connection_id, nonce + fields.take(25)[13:])


class HandshakeResponse(NamedTuple):
    """A client's handshake response, without its authentication data."""

    flags: int
    packet_bytes_max: int
    collation: int
    user: bytes
    schema: bytes
    attributes: bytes

    @property
    def program(self) -> str:
        fields, found = PayloadReader(self.attributes), {}
        while fields.left:
            name = fields.counted()
            found[name] = fields.counted()
        return found.get(b"program_name", b"").decode(errors="replace")

    def start(self) -> bytes:
        """Return the fixed-size prefix. Sent alone, it is the SSL request."""
        flags = self.flags | WITH_SCHEMA | _SECURE | _METHODS | _ATTRIBUTES | _LONG_PROOF
        sizes = flags.to_bytes(4, "little") + self.packet_bytes_max.to_bytes(4, "little")
        return sizes + bytes([self.collation]) + bytes(23)

    def payload(self, proof: bytes) -> bytes:
        login = self.user + b"\0" + counted(proof) + self.schema + b"\0" + SHA2 + b"\0"
        return self.start() + login + counted(self.attributes)


class AuthResponse(NamedTuple):
    """The authentication method and data in a client's handshake response."""

    method: bytes
    data: bytes


def asks_for_tls(payload: bytes) -> bool:
    return len(payload) == TLS_REQUEST_BYTES and bool(PayloadReader(payload).fixed(4) & TLS)


def read_hello(payload: bytes, *, has_tls: bool) -> tuple[HandshakeResponse, AuthResponse]:
    fields = PayloadReader(payload)
    flags, packet_bytes_max, collation = fields.fixed(4) & OFFERED, fields.fixed(4), fields.take(24)[0]
    if ~flags & (PROTOCOL_41 | _SECURE):
        raise ValueError("the client is older than MySQL 4.1")
    user = fields.text()
    proof = fields.counted() if flags & _LONG_PROOF else fields.take(fields.fixed(1))
    schema = fields.text() if flags & WITH_SCHEMA else b""
    method = fields.text() if flags & _METHODS else NATIVE
    attributes = fields.counted() if flags & _ATTRIBUTES and fields.left else b""
    flags = flags | TLS if has_tls else flags & ~TLS
    hello = HandshakeResponse(flags, packet_bytes_max, collation, user, schema, attributes)
    return hello, AuthResponse(method, proof)


def read_change_of_user(payload: bytes, before: HandshakeResponse) -> HandshakeResponse:
    fields = PayloadReader(payload[1:])
    user, _, schema = fields.text(), fields.take(fields.fixed(1)), fields.text()
    collation = fields.fixed(2) if fields.left else before.collation
    if collation > 0xFF:
        raise ValueError("a login cannot name this collation")
    return before._replace(user=user, schema=schema, collation=collation)


def switch_to(method: bytes, nonce: bytes) -> bytes:
    return bytes([EOF]) + method + b"\0" + nonce + b"\0"


def scramble(method: bytes, password: bytes, nonce: bytes) -> bytes:
    """Return the authentication data for the method SHA2 or NATIVE."""
    if not password:
        return b""
    if method == NATIVE:
        return native_scramble(hashlib.sha1(password).digest(), nonce)
    once = hashlib.sha256(password).digest()
    return masked(once, hashlib.sha256(hashlib.sha256(once).digest() + nonce).digest())


def native_scramble(password_hash: bytes, nonce: bytes) -> bytes:
    return masked(password_hash, hashlib.sha1(nonce + hashlib.sha1(password_hash).digest()).digest())


def masked(data: bytes, mask: bytes) -> bytes:
    return bytes(one ^ other for one, other in zip(data, cycle(mask)))
