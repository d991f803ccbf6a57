"""The messages of PostgreSQL's protocol. Pure.

A message is a type byte, a length that includes itself, and a body. A client's startup packets have no type
byte.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from native import core, has

HEAD: Final = struct.Struct("!BI")
OPENING: Final = struct.Struct("!II")
"""The length and the code of a startup packet."""

CANCEL, ASKS_FOR_TLS, ASKS_FOR_GSS = 80877102, 80877103, 80877104
OPENING_BYTES_MAX: Final = 10_000
MESSAGE_BYTES_MAX: Final = (1 << 30) - 1
"""Both limits are PostgreSQL's."""

WHOLE_BYTES_MAX: Final = 256 * 1024
"""A message up to this size is forwarded only when it is complete. A larger one is streamed."""


class BadMessage(Exception):
    """The peer does not follow the protocol."""


def message(kind: bytes, body: bytes = b"") -> bytes:
    return HEAD.pack(kind[0], len(body) + 4) + body


SYNC: Final = message(b"S")
TERMINATE: Final = message(b"X")


def ready(status: bytes) -> bytes:
    return message(b"Z", status)


def error(code: str, text: str, detail: bytes = b"", severity: bytes = b"ERROR") -> bytes:
    fields = [b"S" + severity, b"V" + severity, b"C" + code.encode(), b"M" + text.encode()]
    return message(b"E", b"\0".join([*fields, *([b"D" + detail] if detail else []), b"\0"]))


def fatal(code: str, text: str, detail: bytes = b"") -> bytes:
    return error(code, text, detail, b"FATAL")


def field(whole: bytes, letter: bytes) -> bytes:
    """Return a field of an ErrorResponse: C is the code, M the text, V the severity, R the routine."""
    return next((each[1:] for each in whole[HEAD.size :].split(b"\0") if each[:1] == letter), b"")


def parse(name: bytes, text: bytes, types: Sequence[int] = ()) -> bytes:
    return message(b"P", b"%s\0%s\0" % (name, text) + struct.pack(f"!H{len(types)}I", len(types), *types))


def run(name: bytes, text: bytes, *values: bytes) -> bytes:
    """Build the messages that run a statement under this name and then close it. A Sync must follow."""
    sized = b"".join(struct.pack("!I", len(each)) + each for each in values)
    bind = message(b"B", b"%s\0%s\0" % (name, name) + struct.pack("!HH", 0, len(values)) + sized + b"\0\0")
    return parse(name, text) + bind + message(b"E", name + bytes(5)) + close(name)


def close(name: bytes) -> bytes:
    """Build the messages that close the portal and the statement of this name, which need not exist."""
    return message(b"C", b"P%s\0" % name) + message(b"C", b"S%s\0" % name)


def first_value(row: bytes) -> bytes:
    """Return the value of a DataRow with one column."""
    return row[HEAD.size + 2 + 4 :]


def check_length(length: int) -> None:
    if not 4 <= length <= MESSAGE_BYTES_MAX:
        raise BadMessage(f"invalid message length {length}")


def whole_messages(data: bytes) -> Iterator[bytes]:
    """Yield the messages before the first incomplete one. Raises BadMessage."""
    at = 0
    while len(data) - at >= HEAD.size:
        length = HEAD.unpack_from(data, at)[1]
        check_length(length)
        if at + length >= len(data):
            return
        yield data[at : at + 1 + length]
        at += 1 + length


def stops_at(kinds: bytes) -> bytes:
    """Return a table for `skip` that stops at these message types."""
    return bytes(kind in kinds for kind in range(256))


def passes(kinds: bytes) -> bytes:
    """Return a table for `skip` that stops at all other message types."""
    return bytes(kind not in kinds for kind in range(256))


def plain_skip(data: bytes, at: int, stops: bytes) -> int:
    """Return the offset of the first message from `at` on that is in `stops`, is incomplete, or has an
    invalid length.
    """
    size, unpack = len(data), HEAD.unpack_from
    while size - at >= 5:
        kind, length = unpack(data, at)
        if stops[kind] or not 4 <= length < size - at:
            break
        at += 1 + length
    return at


skip = core.skip if has() else plain_skip


class Startup(NamedTuple):
    """A client's startup message."""

    packet: bytes
    user: str
    application: str
    replicates: bool


def startup_of(packet: bytes) -> Startup:
    """Parse a startup message. Raises BadMessage."""
    version = OPENING.unpack_from(packet)[1]
    if version >> 16 != 3:
        raise BadMessage(f"unsupported frontend protocol {version >> 16}.{version & 0xFFFF}")
    words = packet[OPENING.size :].decode(errors="replace").split("\0")
    given = dict(zip(words[::2], words[1::2], strict=False))
    if words[-2:] != ["", ""] or len(words) % 2 or not given.get("user"):
        raise BadMessage("invalid startup packet: it must name a user")
    replicates = given.get("replication", "0").lower() not in ("0", "false", "off", "no")
    return Startup(packet, given["user"], given.get("application_name", ""), replicates)
