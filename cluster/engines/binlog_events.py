"""The events of MySQL's binary log, as far as readers and `when` need them. Pure.

The functions take an event's body, without its header and checksum. They raise LookupError or ValueError for
one that they cannot read.
"""

from collections.abc import Iterator
from enum import IntEnum
from typing import Final
from uuid import UUID

from cluster.engines.binlog_values import METADATA_BYTES, LoggedColumn, little

HEADER_BYTES: Final = 19
CHECKSUM_BYTES: Final = 4


class Event(IntEnum):
    """The types of events."""

    QUERY = 2
    FORMAT = 15
    XID = 16
    TABLE_MAP = 19
    WRITE_ROWS = 30
    UPDATE_ROWS = 31
    DELETE_ROWS = 32
    GTID = 33
    XA_PREPARE = 38
    PARTIAL_UPDATE_ROWS = 39
    COMPRESSED = 40
    TAGGED_GTID = 42


_HAS_ORIGINAL_TIME: Final = 1 << 55
_TIME_ZONE, _CATALOG = 5, 6
_BEFORE_TIME_ZONE: Final = {0: 4, 1: 8, 3: 4, 4: 6}
"""The sizes of the status variables of a Query event that precede its time zone, apart from the catalog."""


def gtid_of(body: bytes) -> str:
    return f"{UUID(bytes=body[1:17])}:{little(body[17:25])}"


def commit_of(body: bytes) -> tuple[int, int]:
    """Return a GTID event's time of the commit on this server, in microseconds, and the size of its transaction."""
    time_us = little(body[42:49])
    return time_us & ~_HAS_ORIGINAL_TIME, _packed(body, 56 if time_us & _HAS_ORIGINAL_TIME else 49)[0]


def query_of(body: bytes) -> tuple[bytes, str]:
    """Return a Query event's text, and its session's time zone. That is empty unless the statement has used it."""
    at, end, zone = 13, 13 + little(body[11:13]), ""
    while at < end and (body[at] in _BEFORE_TIME_ZONE or body[at] == _CATALOG):
        at += 1 + (_BEFORE_TIME_ZONE.get(body[at]) or 1 + body[at + 1])
    if at < end and body[at] == _TIME_ZONE:
        zone = _counted(body, at + 1)[0].decode()
    return body[end + body[8] + 1 :], zone


def table_id(body: bytes) -> int:
    """Return the number by which a Table_map event and its row events name their table."""
    return little(body[:6])


def table_name(body: bytes) -> tuple[str, str]:
    schema, at = _counted(body, 8)
    return schema.decode(), _counted(body, at + 1)[0].decode()


def columns_of(body: bytes) -> list[LoggedColumn]:
    """Return the columns of a Table_map event."""
    types, at = _counted(body, _counted(body, _counted(body, 8)[1] + 1)[1] + 1)
    metadata, columns = _counted(body, at)[0], []
    for each in types:
        size = METADATA_BYTES.get(each, 0)
        columns.append(LoggedColumn(each, metadata[:size]))
        metadata = metadata[size:]
    return columns


def _packed(body: bytes, at: int) -> tuple[int, int]:
    size = {252: 2, 253: 3, 254: 8}.get(body[at], 0)
    return little(body[at + 1 : at + 1 + size]) if size else body[at], at + 1 + size


def _counted(body: bytes, at: int) -> tuple[bytes, int]:
    length, at = _packed(body, at)
    return body[at : at + length], at + length


def new_rows(kind: int, body: bytes, columns: list[LoggedColumn]) -> Iterator[dict[int, bytes | None]]:
    """Yield the rows that an event stores or deletes, each with its logged values by the place of their columns."""
    count, at = _packed(body, 8 + little(body[8:10]))
    images = []
    for _ in range(2 if kind == Event.UPDATE_ROWS else 1):
        present, at = _bitmap(body, at, count)
        images.append([place for place in range(count) if present >> place & 1])
    while at < len(body):
        for places in images:
            nulls, at = _bitmap(body, at, len(places))
            row = dict[int, bytes | None].fromkeys(places)
            for place in (each for bit, each in enumerate(places) if not nulls >> bit & 1):
                start, at = columns[place].extent(body, at)
                row[place] = body[start:at]
        yield row


def _bitmap(body: bytes, at: int, bits: int) -> tuple[int, int]:
    end = at + (bits + 7) // 8
    return little(body[at:end]), end
