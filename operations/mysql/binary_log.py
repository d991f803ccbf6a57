"""Lists the transactions in a temporary clone's binary log, and counts their rows.

It reads the log as a replica does, because SHOW BINLOG EVENTS has no times.
"""

import struct
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import pymysql
from pymysql.constants import COMMAND

from cluster.engines import binlog_events as events
from cluster.engines.binlog_events import Event
from cluster.engines.binlog_positions import file_and_offset, position_of
from cluster.engines.binlog_values import LoggedColumn
from operations.history.engine import Inseparable, Log, Server, Transaction
from operations.history.writes import DELETED, INSERTED, UPDATED, Writes
from operations.mysql.connections import connect, execute, rows_of

_LAST_BYTES: Final = 4 << 20
"""Without a position, the newest files are read that have this size together."""
_TRANSACTIONS_MAX: Final = 500_000
_SKIPPED_BYTES: Final = 1 << 20
"""A larger transaction is not read: a new request begins after it."""
_COUNTED_BYTES: Final = 4 << 20
"""Rows are counted in this much of a transaction."""

_FIRST_OFFSET: Final = 4
_REQUEST: Final = struct.Struct("<IHI")
"""COM_BINLOG_DUMP: an offset, flags, and the replica's server ID. The file's name follows."""
_STOPS_AT_END: Final = 1
_HEADER: Final = struct.Struct("<x4xB4xII2x")
"""A packet's status byte, and its event's header: the type, the size, and the offset of the next event."""

_VERBS: Final[dict[int, str]] = {
    Event.WRITE_ROWS: INSERTED,
    Event.UPDATE_ROWS: UPDATED,
    Event.DELETE_ROWS: DELETED,
}
_TRANSACTION_CONTROL: Final = (b"BEGIN", b"COMMIT", b"ROLLBACK", b"SAVEPOINT", b"XA ")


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
    for kind, at, body in _events(connection, files, position):
        if kind == Event.TAGGED_GTID:
            raise Inseparable("the binary log has GTIDs with tags")
        if kind == Event.GTID:
            time_us, length = events.commit_of(body)
            yield Transaction(events.gtid_of(body), time_us, at, at + length)
            if length > _SKIPPED_BYTES:
                return at + length
    return 0


def _events(connection: Any, files: list[str], position: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield the type, the position and the body of each event from a position on."""
    file, offset = file_and_offset(position)
    if file not in files:
        raise Inseparable("MySQL no longer had that part of its binary log")
    next_files, checksum_bytes = iter(files[files.index(file) :]), 0
    execute(connection, "SET @source_binlog_checksum = 'NONE', @master_binlog_checksum = 'NONE'")
    connection._execute_command(
        COMMAND.COM_BINLOG_DUMP, _REQUEST.pack(offset, _STOPS_AT_END, 0) + file.encode()
    )
    while not (packet := connection._read_packet()).is_eof_packet():
        kind, size, end = _HEADER.unpack_from(data := packet.get_all_data())
        if kind == Event.FORMAT:  # the server sends one first for each file, wherever the request begins
            file = next(
                next_files, file
            )  # one that began after the listing has only the clone's transactions
            checksum_bytes = events.CHECKSUM_BYTES if data[-1 - events.CHECKSUM_BYTES] else 0
        elif end:
            yield kind, position_of(file, end - size), data[_HEADER.size : len(data) - checksum_bytes]


def writes_of(clone: Server, transactions: Sequence[Transaction]) -> list[Writes]:
    found = [Writes(is_complete=False) for _ in transactions]
    for transaction, writes in zip(transactions, found, strict=True):
        with suppress(pymysql.Error, Inseparable, LookupError, ValueError), connect(clone) as connection:
            files = [name for name, *_ in rows_of(connection, "SHOW BINARY LOGS")]
            writes.is_complete = _count(_events(connection, files, transaction.position), transaction, writes)
    return found


def _count(log: Iterator[tuple[int, int, bytes]], transaction: Transaction, writes: Writes) -> bool:
    """Add the transaction's events to `writes`, and return whether all were read."""
    tables: dict[int, tuple[str, list[LoggedColumn]]] = {}
    for kind, at, body in log:
        if at >= transaction.end:
            break
        if (
            kind in (Event.COMPRESSED, Event.PARTIAL_UPDATE_ROWS)
            or at > transaction.position + _COUNTED_BYTES
        ):
            return False
        if kind == Event.TABLE_MAP:
            tables[events.table_id(body)] = ".".join(events.table_name(body)), events.columns_of(body)
        elif kind in _VERBS:
            name, columns = tables[events.table_id(body)]
            writes.tables[name][_VERBS[kind]] += sum(1 for _ in events.new_rows(kind, body, columns))
        elif kind == Event.QUERY and not events.query_of(body)[0].startswith(_TRANSACTION_CONTROL):
            writes.changes_definitions = True
    return True
