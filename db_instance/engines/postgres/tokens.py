"""Checks IAM tokens for PostgreSQL, which passes them on with its method `ldap`.

This is an LDAP server on loopback that knows one request, the simple bind (RFC 4511, 4.2). It needs only the key file, so
logins work while the api process and the control plane are down. A person's key pair is known only to the control plane.
"""

import asyncio
import time
from collections.abc import Collection
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from clients.rights import People
from db_instance.engines.postgres.access import BIND_PREFIX
from runtime.aws_signature import BadSignature, KeyPair, check_token, read_key_pair
from runtime.events import get_logger
from volume.errors import VolumeError
from volume.rights import Act, Who, key_id_in, may, why_not

events = get_logger("instance")

_SEQUENCE, _INTEGER, _TEXT, _RESULT, _BIND, _BOUND, _PASSWORD = 0x30, 0x02, 0x04, 0x0A, 0x60, 0x61, 0x80
_SUCCESS, _INVALID_CREDENTIALS = 0, 49
_LONG: Final = 0x80
"""In the first byte of a length: its other bits count the bytes that follow."""

_REQUEST_BYTES_MAX: Final = 16384
_REQUEST_S: Final = 5.0
_REASON_BYTES_MAX: Final = 100


class TokenServer:
    def __init__(self, key_file: Path | None, people: People | None = None) -> None:
        self.reached_at: Collection[str] = ()
        """A token must name one of these: the clusters of one machine share their key pair."""
        self._key_file = key_file
        self._people = people
        self._server: asyncio.Server | None = None

    async def port(self) -> int:
        """The first call starts the server."""
        self._server = self._server or await asyncio.start_server(self._answer, "127.0.0.1", 0)
        return int(self._server.sockets[0].getsockname()[1])

    def close(self) -> None:
        if self._server is not None:
            self._server.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ValueError, EOFError, OSError):
            async with asyncio.timeout(_REQUEST_S):
                number, request = _parts(await _read_message(reader), _INTEGER, _BIND)
                _, name, token = _parts(request, _INTEGER, _TEXT, _PASSWORD)
                user = name.decode(errors="replace").removeprefix(BIND_PREFIX)
                if reason := await self._refusal(user, token.decode(errors="replace")):
                    events.info("token.refused", user=user, reason=reason)
                writer.write(_bound(number[:4], reason))
                await reader.read(_REQUEST_BYTES_MAX)  # PostgreSQL says goodbye

    async def _refusal(self, user: str, token: str) -> str:
        """Empty if the user may log in."""
        if self._people and (key_id := key_id_in(token)):
            return await self._refusal_of_person(self._people, key_id, user, token)
        if self._key_file is None:
            return "this instance has no --key-file"
        if "/?" not in token:
            return "the password is no token"
        try:
            self._check(await asyncio.to_thread(read_key_pair, self._key_file), user, token)
        except (BadSignature, OSError, ValueError) as error:
            return str(error)
        return ""

    async def _refusal_of_person(self, people: People, key_id: str, user: str, token: str) -> str:
        try:
            who, keys = await people.key_of(key_id)
            self._check(keys, user, token)
            reason = "" if may(who, Act.USE) else why_not(who, Act.USE, "a login")
        except (BadSignature, VolumeError) as error:
            who, reason = Who("", key_id=key_id), str(error)
        if reason:
            await people.note(who, "", "IAM token", f"login user={user}", reason)
        return reason

    def _check(self, keys: KeyPair, user: str, token: str) -> None:
        address = check_token(keys, token, user, time.time())
        if address.replace("localhost:", "127.0.0.1:") not in self.reached_at:
            raise BadSignature(
                "AccessDenied", f"the token is for {address}, which is no address of this cluster"
            )


async def _read_message(reader: asyncio.StreamReader) -> bytes:
    tag, size = await reader.readexactly(2)
    if size & _LONG:
        size = int.from_bytes(await reader.readexactly(size - _LONG), "big")
    if tag != _SEQUENCE or size > _REQUEST_BYTES_MAX:
        raise ValueError("no LDAP message")
    return await reader.readexactly(size)


def _parts(data: bytes, *tags: int) -> list[bytes]:
    """The contents of the first elements, which must have these tags. Raises ValueError."""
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
    """PostgreSQL writes the refusal to its log."""
    code = bytes([_INVALID_CREDENTIALS if refusal else _SUCCESS])
    reason = refusal.encode("ascii", "replace")[:_REASON_BYTES_MAX]
    result = _element(_RESULT, code) + _element(_TEXT, b"") + _element(_TEXT, reason)
    return _element(_SEQUENCE, _element(_INTEGER, number) + _element(_BOUND, result))


def _element(tag: int, content: bytes) -> bytes:
    assert len(content) < _LONG
    return bytes([tag, len(content)]) + content
