"""Checks IAM tokens for PostgreSQL, which forwards them with its authentication method `ldap`.

This is an LDAP server on loopback that supports one request, the simple bind (RFC 4511, 4.2). It answers only the
engine's user.

The client thus logs in as an ordinary role. Verifying tokens in a gateway would need a second password for
each role.
"""

import asyncio
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, cast

from clients.access import AccessClient
from db_instance.engines.postgres.configuration.access import BIND_PREFIX
from db_instance.engines.tokens import TokenCheck
from runtime.logs import get_logger
from runtime.rpc.admission import caller_at
from runtime.rpc.pending_connections import PendingConnections

events = get_logger("instance")

_SEQUENCE, _INTEGER, _TEXT, _RESULT, _BIND, _BOUND, _PASSWORD = 0x30, 0x02, 0x04, 0x0A, 0x60, 0x61, 0x80
_SUCCESS, _INVALID_CREDENTIALS = 0, 49
_LONG: Final = 0x80
"""A flag in the first byte of a BER length: the other bits count the length bytes that follow."""

_REQUEST_BYTES_MAX: Final = 16384
_REQUEST_S: Final = 5.0
_REASON_BYTES_MAX: Final = 100


class TokenServer(TokenCheck):
    """An LDAP server that accepts a bind if its password is a valid IAM token."""

    def __init__(
        self, user_id: int, key_file: Path | None, access_client: AccessClient | None = None
    ) -> None:
        super().__init__(key_file, access_client)
        self._user_id = user_id
        self._server: asyncio.Server | None = None
        self._pending_connections = PendingConnections()

    async def port(self) -> int:
        """Return the server's port. The first call starts the server."""
        self._server = self._server or await asyncio.start_server(self._answer, "127.0.0.1", 0)
        return int(self._server.sockets[0].getsockname()[1])

    def close(self) -> None:
        if self._server is not None:
            self._server.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        who = caller_at(cast(asyncio.Transport, writer.transport))
        pending = self._pending_connections.holding(writer.transport.abort, who)
        with closing(writer), suppress(ValueError, EOFError, OSError), pending:
            if who.user_id != self._user_id:
                return
            async with asyncio.timeout(_REQUEST_S):
                number, request = _parts(await _read_message(reader), _INTEGER, _BIND)
                _, name, token = _parts(request, _INTEGER, _TEXT, _PASSWORD)
                user = name.decode(errors="replace").removeprefix(BIND_PREFIX)
                if reason := await self.refusal(user, token.decode(errors="replace")):
                    events.info("token.refused", user=user, reason=reason)
                writer.write(_bound(number[:4], reason))
                await reader.read(_REQUEST_BYTES_MAX)  # PostgreSQL unbinds


async def _read_message(reader: asyncio.StreamReader) -> bytes:
    tag, size = await reader.readexactly(2)
    if size & _LONG:
        size = int.from_bytes(await reader.readexactly(size - _LONG), "big")
    if tag != _SEQUENCE or size > _REQUEST_BYTES_MAX:
        raise ValueError("no LDAP message")
    return await reader.readexactly(size)


def _parts(data: bytes, *tags: int) -> list[bytes]:
    """Return the contents of the first elements, which must have these tags. Raises ValueError."""
    found = []
    for wanted in tags:
        (tag, size), data = data[:2], data[2:]
        if size & _LONG:
            size, data = int.from_bytes(data[: size - _LONG], "big"), data[size - _LONG :]
        if tag != wanted or size > len(data):
            raise ValueError("no simple bind")
        found.append(data[:size])
        data = data[size:]
    return found


def _bound(number: bytes, refusal: str) -> bytes:
    """Encode a bind response. PostgreSQL writes the refusal to its log."""
    code = bytes([_INVALID_CREDENTIALS if refusal else _SUCCESS])
    reason = refusal.encode("ascii", "replace")[:_REASON_BYTES_MAX]
    result = _element(_RESULT, code) + _element(_TEXT, b"") + _element(_TEXT, reason)
    return _element(_SEQUENCE, _element(_INTEGER, number) + _element(_BOUND, result))


def _element(tag: int, content: bytes) -> bytes:
    assert len(content) < _LONG
    return bytes([tag, len(content)]) + content
