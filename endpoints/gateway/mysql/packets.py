"""The packets of MySQL's protocol. Pure. Parsing functions raise ValueError."""

from enum import IntEnum
from typing import Final

HEADER_BYTES: Final = 4
PAYLOAD_BYTES_MAX: Final = 0xFFFFFF
"""A packet of this size is continued by the next one."""

# The first byte of a server's packet
OK: Final = 0x00
MORE_DATA: Final = 0x01
NULL: Final = 0xFB
"""As the first byte of an answer, it asks for a local file."""
EOF: Final = 0xFE
ERROR: Final = 0xFF

# The server's status flags
IN_TRANSACTION: Final = 0x1
AUTOCOMMIT: Final = 0x2
MORE_RESULTS: Final = 0x8
CURSOR_EXISTS: Final = 0x40
NO_BACKSLASH_ESCAPES: Final = 0x200

_NUMBER_BYTES: Final = {0xFC: 2, 0xFD: 3, 0xFE: 8}


class Command(IntEnum):
    """The command codes (COM_*) that the gateway distinguishes."""

    QUIT = 0x01
    INIT_DB = 0x02
    QUERY = 0x03
    FIELD_LIST = 0x04
    STATISTICS = 0x09
    PROCESS_KILL = 0x0C
    PING = 0x0E
    CHANGE_USER = 0x11
    BINLOG_DUMP = 0x12
    REGISTER_REPLICA = 0x15
    PREPARE = 0x16
    EXECUTE = 0x17
    SEND_LONG_DATA = 0x18
    CLOSE_STATEMENT = 0x19
    RESET_STATEMENT = 0x1A
    SET_OPTION = 0x1B
    FETCH = 0x1C
    BINLOG_DUMP_GTID = 0x1E
    RESET_CONNECTION = 0x1F
    CLONE = 0x20


class Refused(Exception):
    """A MySQL error packet, from the server or from the gateway."""

    def __init__(self, payload: bytes) -> None:
        super().__init__(payload[9:].decode(errors="replace"))
        self.payload = payload
        self.number = number(payload[1:3])


def mysql_error(code: int, state: str, message: str) -> Refused:
    return Refused(bytes([ERROR]) + code.to_bytes(2, "little") + f"#{state}{message}".encode())


def number(data: bytes | bytearray) -> int:
    return int.from_bytes(data, "little")


def header(size: int, sequence: int = 0) -> bytes:
    return size.to_bytes(3, "little") + bytes([sequence & 0xFF])


def packet(payload: bytes, sequence: int = 0) -> bytes:
    assert len(payload) < PAYLOAD_BYTES_MAX
    return header(len(payload), sequence) + payload


def ok(status: int) -> bytes:
    """Build an OK packet with only those status flags that outlast a statement."""
    lasting = status & (IN_TRANSACTION | AUTOCOMMIT | NO_BACKSLASH_ESCAPES)
    return bytes(3) + lasting.to_bytes(2, "little") + bytes(2)


def counted(data: bytes) -> bytes:
    size = len(data)
    return (bytes([size]) if size < NULL else b"\xfd" + size.to_bytes(3, "little")) + data


def payloads(data: bytes) -> list[bytes]:
    """Return the payloads of a sequence of complete packets."""
    fields, found = PayloadReader(data), []
    while fields.left:
        found.append(fields.take(number(fields.take(HEADER_BYTES)[:3])))
    return found


class PayloadReader:
    """A sequential reader for the fields of a payload."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def left(self) -> int:
        return len(self._data) - self._at

    def take(self, size: int) -> bytes:
        if size > self.left:
            raise ValueError("the packet is too short")
        self._at += size
        return self._data[self._at - size : self._at]

    def fixed(self, size: int) -> int:
        return number(self.take(size))

    def count(self) -> int:
        first = self.fixed(1)
        return self.fixed(_NUMBER_BYTES[first]) if first in _NUMBER_BYTES else first

    def counted(self) -> bytes:
        return self.take(self.count())

    def value(self) -> bytes | None:
        """Read one column of a text protocol row."""
        if self.left and self._data[self._at] == NULL:
            self._at += 1
            return None
        return self.counted()

    def text(self) -> bytes:
        """Read up to a zero byte, or to the end."""
        found = self._data[self._at :].partition(b"\0")[0]
        self._at = min(self._at + len(found) + 1, len(self._data))
        return found
