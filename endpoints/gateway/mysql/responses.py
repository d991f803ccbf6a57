"""Finds the end of a server's response without buffering its rows. Pure."""

from enum import Enum, auto
from typing import Final, NamedTuple

from endpoints.gateway.mysql.packets import (
    CURSOR_EXISTS,
    EOF,
    ERROR,
    HEADER_BYTES,
    MORE_RESULTS,
    NULL,
    OK,
    PAYLOAD_BYTES_MAX,
    Command,
    PayloadReader,
    number,
    payloads,
)

_START_BYTES: Final = 24
"""This prefix of a packet contains every field that the parser needs."""
_EOF_BYTES_MAX: Final = 8
_UNSIGNED: Final = 0x20


class _Next(Enum):
    """The part of the response that the parser expects next."""

    RESULT = auto()
    COLUMNS = auto()
    ROWS = auto()
    PREPARED = auto()
    PARAMETERS = auto()
    DESCRIPTION = auto()
    TEXT = auto()
    NOTHING = auto()


_FIRST: Final[dict[int, _Next]] = {
    Command.PREPARE: _Next.PREPARED,
    Command.FETCH: _Next.ROWS,
    Command.FIELD_LIST: _Next.DESCRIPTION,
    Command.STATISTICS: _Next.TEXT,
}


class ResponseParser:
    """An incremental parser for the response to one command."""

    status: int | None = None
    """The server's status flags; None after an error, and for responses that have none."""
    warnings = 0
    affected_rows = 0
    """The affected rows of the last result."""
    failed = False
    wants_file = False
    """The server waits for the packets of LOAD DATA LOCAL. The caller resets this."""
    _begun = b""
    """The start of a packet that is still too short to classify."""
    _to_skip = 0
    _is_continued = False

    def __init__(self, command: int) -> None:
        self._next = _FIRST.get(command, _Next.RESULT)

    @property
    def is_whole(self) -> bool:
        return self._next is _Next.NOTHING and not self._to_skip

    def feed(self, data: bytes) -> None:
        data, at, is_continued = self._begun + data, self._to_skip, self._is_continued
        end, in_rows = len(data), self._next is _Next.ROWS
        while at + HEADER_BYTES <= end:
            size, start = data[at] | data[at + 1] << 8 | data[at + 2] << 16, at + HEADER_BYTES
            if not (is_continued or (in_rows and start < end and data[start] < EOF)):
                if (stop := start + min(size, _START_BYTES)) > end:
                    break
                self._on_packet(data[start:stop] or b"\0")
                in_rows = self._next is _Next.ROWS
            is_continued, at = size == PAYLOAD_BYTES_MAX, start + size
        self._begun, self._to_skip, self._is_continued = data[at:], max(at - end, 0), is_continued

    def _on_packet(self, start: bytes) -> None:
        if start[0] == ERROR:
            self._next, self.status, self.failed = _Next.NOTHING, None, True
        elif start[0] == EOF and len(start) <= _EOF_BYTES_MAX:
            self._on_eof(number(start[3:5]), number(start[1:3]))
        elif self._next is _Next.RESULT:
            self._on_result(start)
        elif self._next is _Next.PREPARED:
            lists = bool(number(start[5:7])) + bool(number(start[7:9]))
            self._next = (_Next.NOTHING, _Next.DESCRIPTION, _Next.PARAMETERS)[lists]
        elif self._next is _Next.TEXT:
            self._next = _Next.NOTHING

    def _on_result(self, start: bytes) -> None:
        if start[0] == OK:
            fields = PayloadReader(start[1:])
            self.affected_rows, _ = fields.count(), fields.count()  # the second is the last insert ID
            self._end_result(fields.fixed(2), fields.fixed(2))
        elif start[0] == NULL:
            self.wants_file = True
        else:
            self._next, self.affected_rows = _Next.COLUMNS, 0

    def _on_eof(self, status: int, warnings: int) -> None:
        if self._next is _Next.PARAMETERS:
            self._next = _Next.DESCRIPTION
        elif self._next is _Next.DESCRIPTION:
            self._next = _Next.NOTHING
        elif self._next is _Next.COLUMNS and not status & CURSOR_EXISTS:
            self._next = _Next.ROWS
        else:
            self._end_result(status, warnings)

    def _end_result(self, status: int, warnings: int) -> None:
        self.status, self.warnings = status, warnings
        self._next = _Next.RESULT if status & MORE_RESULTS else _Next.NOTHING


class Cell(NamedTuple):
    """One value of a result row, with its column's type."""

    value: bytes | None
    type: int
    is_unsigned: bool


def rows_in(answer: bytes) -> list[list[Cell]]:
    """Return the rows of the complete response to one query. Raises ValueError."""
    first, *rest = payloads(answer)
    count = PayloadReader(first).count()
    types = [(each[-6], bool(each[-5] & _UNSIGNED)) for each in rest[:count]]
    return [[Cell(row.value(), *each) for each in types] for row in map(PayloadReader, rest[count + 1 : -1])]
