"""The MySQL implementation of `HistoryEngine` (operations/history/engine.py)."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import pymysql
from pymysql.constants import ER

from cluster.engines.mysql_names import quote_name
from operations.history.engine import ANSWER_ROWS_MAX, Answer, Result, Server, Transactions
from operations.mysql.binary_log import read_log as read_log
from operations.mysql.binary_log import writes_of as writes_of
from operations.mysql.connections import connect as connect
from operations.mysql.connections import connect_as_user
from operations.mysql.connections import execute as execute
from operations.mysql.connections import is_disconnect as is_disconnect
from operations.mysql.quoting import quote_text
from operations.mysql.restore_table import restore_table as restore_table
from operations.mysql.row_copy import float_defaults
from operations.mysql.schema_restore import undo_schema as undo_schema
from operations.mysql.staging import roll_back_prepared as roll_back_prepared
from operations.mysql.table_reader import MysqlReader, stored_database
from operations.mysql.undo_catalog import MysqlCatalog
from operations.mysql.undo_dialect import MysqlUndo

ERROR: Final = pymysql.Error
undo_dialect: Final = MysqlUndo
undo_catalog: Final = MysqlCatalog

_NOT_ANSWERS: Final = {
    ER.PARSE_ERROR,
    ER.EMPTY_QUERY,
    ER.SERVER_SHUTDOWN,
    ER.QUERY_INTERRUPTED,
    ER.LOCK_WAIT_TIMEOUT,
    ER.OUTOFMEMORY,
    ER.OUT_OF_SORTMEMORY,
    ER.OUT_OF_RESOURCES,
    ER.RECORD_FILE_FULL,
    ER.GET_ERRNO,
    1792,  # a write in a read-only transaction
    ER.QUERY_TIMEOUT,
    *range(2000, 3000),  # the client's errors
    0,
}
"""Errors that say nothing about the data."""

_OBJECTS: Final = """
SELECT schema_name, '', 'DATABASE' FROM information_schema.schemata
UNION ALL SELECT table_schema, table_name, IF(table_type = 'VIEW', 'VIEW', 'TABLE') FROM information_schema.tables
UNION ALL SELECT trigger_schema, trigger_name, 'TRIGGER' FROM information_schema.triggers
UNION ALL SELECT routine_schema, routine_name, routine_type FROM information_schema.routines
UNION ALL SELECT event_schema, event_name, 'EVENT' FROM information_schema.events
"""
_TRIGGER_ORDER: Final = """
SELECT trigger_schema, trigger_name, action_order FROM information_schema.triggers WHERE action_order > 1
"""


def error_text(error: Exception) -> str:
    text = str(error.args[-1]) or "the connection was closed"
    failed_check = re.fullmatch(r"Variable 'sql_notes' can't be set to the value of '(.*)'", text, re.S)
    return failed_check[1] if failed_check else text


def answer(server: Server, query: str) -> Answer:
    with connect_as_user(server) as connection, connection.cursor() as cursor:
        connection.decoders = {}  # every value stays text or bytes
        execute(
            connection,
            f"SET SESSION TRANSACTION READ ONLY; SET sql_select_limit = {ANSWER_ROWS_MAX + 1}, max_execution_time = 0",
        )
        try:
            if server.login.database:
                connection.select_db(server.login.database)
            cursor.execute(query)
            rows = cursor.fetchmany(ANSWER_ROWS_MAX + 1)
            if cursor.nextset() or not cursor.description:
                raise pymysql.ProgrammingError(0, "expected one statement that returns rows")
        except pymysql.Error as error:
            if error.args[0] in _NOT_ANSWERS:
                raise
            return Answer(error=error_text(error))
        return Answer(tuple(tuple(map(_as_text, row)) for row in rows))


def result(server: Server, statements: str, *, read_only: bool) -> Result:
    with connect_as_user(server) as connection, connection.cursor() as cursor:
        connection.decoders = {}
        if read_only:
            cursor.execute("SET SESSION TRANSACTION READ ONLY")
        if server.login.database:
            connection.select_db(server.login.database)
        cursor.execute(statements)
        while cursor.nextset():
            pass
        rows = [tuple(map(_as_text, row)) for row in cursor.fetchall()]
        return Result([each[0] for each in cursor.description or ()], rows, cursor.rowcount)


def _as_text(value: bytes | str | None) -> str | None:
    return f"0x{value.hex()}" if isinstance(value, bytes) else value


@contextmanager
def reader(server: Server) -> Iterator[MysqlReader]:
    with connect(server) as connection:
        yield MysqlReader(connection, [server.login.database] if server.only_database else ())


def transactions_between(old: Server, new: Server) -> Transactions:
    """Count GTIDs. Each clone adds those of its own server, and purges a single one of a random server."""
    with reader(old) as opened:
        [(before,)] = opened.query("SELECT @@global.gtid_executed")
    with reader(new) as opened:
        [(added, purged, own)] = opened.query(
            f"SELECT gtid_subtract(@@global.gtid_executed, {quote_text(before)}), @@global.gtid_purged, @@server_uuid"
        )
    markers = {each for each in re.split(r",\s*", purged) if each.partition(":")[2] == "1"}
    sets = [each for each in re.split(r",\s*", added) if not each.startswith(own) and each not in markers]
    ranges = re.findall(r":(\d+)(?:-(\d+))?", ",".join(sets))
    return Transactions(sum(int(last or first) - int(first) + 1 for first, last in ranges))


def has_database(server: Server) -> bool:
    with reader(server) as opened:
        return stored_database(opened.query, server.login.database) is not None


def other_databases(server: Server) -> list[str]:
    """Without a chosen database, a reader sees all of them."""
    if not server.only_database:
        return []
    with reader(server._replace(only_database=False)) as opened:
        own = stored_database(opened.query, server.login.database)
        return sorted({table.schema for table in opened.catalog() if table.schema != own})


def schema_text(server: Server) -> str:
    """Use SHOW CREATE, because mysqldump fails on a view whose table was dropped."""
    with reader(server) as opened:
        opened.query("SET time_zone = '+00:00'")  # the default of a TIMESTAMP is shown in this zone
        return "".join(f"{each}\n" for each in _definitions(opened))


def _definitions(reader: MysqlReader) -> Iterator[str]:
    """Yield each statement, and comments with what the statements omit."""
    for schema, name, kind in sorted(reader.query(_OBJECTS)):
        if not reader.sees(schema):
            continue
        [row] = _show_create(reader, kind, schema, name)
        definition = next(each for each in reversed(row) if str(each).startswith("CREATE "))
        # The other texts are the SQL mode, time zone, character set and collations of the creating session.
        if context := [each for each in row[1:] if isinstance(each, str) and each is not definition]:
            yield f"-- {kind} {schema}.{name} was created with {' '.join(map(repr, context))}"
        yield re.sub(r"(?m)^(\) .*ENGINE=\w+) AUTO_INCREMENT=\d+", r"\1", definition) + ";"
        if kind == "DATABASE":
            for table, column, default in sorted(float_defaults(reader.query, schema)):
                yield f"-- The exact default of {schema}.{table}.{column} is {default}"
    for schema, name, position in sorted(reader.query(_TRIGGER_ORDER)):
        if reader.sees(schema):
            yield f"-- TRIGGER {schema}.{name} fires in position {position}"


def _show_create(reader: MysqlReader, kind: str, schema: str, name: str) -> list[Any]:
    try:
        return reader.query(f"SHOW CREATE {kind} {quote_name(*filter(None, [schema, name]))}")
    except pymysql.Error as error:
        if error.args[0] != ER.NO_SUCH_USER:  # a view calls a function whose definer is missing
            raise
    return reader.query(
        f"SELECT concat({quote_text(f'CREATE VIEW {quote_name(schema, name)} AS ')}, view_definition)"
        f" FROM information_schema.views WHERE table_schema = {quote_text(schema)} AND table_name = {quote_text(name)}"
    )
