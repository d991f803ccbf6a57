"""Lists the transactions in a temporary clone's binary log.

It reads the log as a replica does, because SHOW BINLOG EVENTS has no times.
"""

import struct
from collections.abc import Generator, Iterator
from itertools import islice
from typing import Any, Final
from uuid import UUID

import pymysql
from pymysql.constants import COMMAND

from cluster.engines.binlog_positions import file_and_offset, position_of
from operations.history.engine import Inseparable, Log, Server, Transaction
from operations.mysql.connections import connect, execute, rows_of

_LAST_BYTES: Final = 4 << 20
"""Without a position, the newest files are read that have this size together."""
_TRANSACTIONS_MAX: Final = 500_000
_SKIPPED_BYTES: Final = 1 << 20
"""A larger transaction is not read: a new request begins after it."""

_FIRST_OFFSET: Final = 4
_REQUEST: Final = struct.Struct("<IHI")
"""COM_BINLOG_DUMP: an offset, flags, and the replica's server ID. The file's name follows."""
_STOPS_AT_END: Final = 1
_HEADER: Final = struct.Struct("<x4xB4xII2x")
"""A packet's status byte, and its event's header: the type, the size, and the offset of the next event."""
_GTID: Final = struct.Struct("<x16sQ17x7s")
"""The start of a GTID event: the server's UUID, the number, and the time of the commit in microseconds."""
_HAS_ORIGINAL_TIME: Final = 1 << 55
_FORMAT_EVENT, _GTID_EVENT, _TAGGED_GTID_EVENT = 15, 33, 42
"""The server sends a format event first for each file, wherever the request begins."""


def read_log(clone: Server, since: int = 0) -> Log:
    try:
        with connect(clone) as connection:
            [(own,)] = rows_of(connection, "SELECT @@server_uuid")
            sizes = {name: size for name, size, *_ in rows_of(connection, "SHOW BINARY LOGS")}
        start = since or _start_of_last_files(sizes)
        found = list(islice(_transactions(clone, list(sizes), start), _TRANSACTIONS_MAX))
    except pymysql.Error as error:
        raise Inseparable(f"the binary log cannot be read: {error.args[-1]}") from error
    if len(found) == _TRANSACTIONS_MAX:
        raise Inseparable(f"that part of the binary log has {_TRANSACTIONS_MAX} transactions or more")
    return Log(start, [each for each in found if not each.name.startswith(own)])


def _start_of_last_files(sizes: dict[str, int]) -> int:
    files, size = list(sizes), 0
    while len(files) > 1 and (size := size + sizes[files[-1]]) < _LAST_BYTES:
        files.pop()
    return position_of(files[-1], _FIRST_OFFSET)


def _transactions(clone: Server, files: list[str], position: int) -> Iterator[Transaction]:
    while position:
        with connect(clone) as connection:
            position = yield from _dump(connection, files, position)


def _dump(connection: Any, files: list[str], position: int) -> Generator[Transaction, None, int]:
    """Yield the transactions up to the next large one. Return the position after that, or 0 at the end of the log."""
    file, offset = file_and_offset(position)
    if file not in files:
        raise Inseparable("MySQL no longer had that part of its binary log")
    next_files = iter(files[files.index(file) :])
    execute(connection, "SET @source_binlog_checksum = 'NONE', @master_binlog_checksum = 'NONE'")
    connection._execute_command(
        COMMAND.COM_BINLOG_DUMP, _REQUEST.pack(offset, _STOPS_AT_END, 0) + file.encode()
    )
    while not (packet := connection._read_packet()).is_eof_packet():
        kind, size, end = _HEADER.unpack(packet.read(_HEADER.size))
        if kind == _FORMAT_EVENT:
            file = next(
                next_files, file
            )  # a file that began after the listing has only the clone's own transactions
        elif kind == _TAGGED_GTID_EVENT:
            raise Inseparable("the binary log has GTIDs with tags")
        elif kind == _GTID_EVENT:
            name, time_us, length = _parse_gtid(packet)
            yield Transaction(name, time_us, position := position_of(file, end - size))
            if length > _SKIPPED_BYTES:
                return position + length
    return 0


def _parse_gtid(packet: Any) -> tuple[str, int, int]:
    """Return the GTID, the time of its commit on this server, and the size of the whole transaction."""
    server, number, time = _GTID.unpack(packet.read(_GTID.size))
    time_us = int.from_bytes(time, "little")
    if time_us & _HAS_ORIGINAL_TIME:
        packet.advance(len(time))
    return (
        f"{UUID(bytes=server)}:{number}",
        time_us & ~_HAS_ORIGINAL_TIME,
        packet.read_length_encoded_integer(),
    )
