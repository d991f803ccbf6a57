"""The MySQL implementation of `TableReader` (sixfold/comparison/tables.py)."""

import re
import socket
from collections import defaultdict
from collections.abc import Collection, Generator, Iterable
from contextlib import suppress
from typing import Any, Final

import pymysql
from pymysql.cursors import Cursor, SSCursor

from sixfold.comparison.tables import BUCKETS, Column, Row, Table, TableName, Value

SETTINGS: Final = (
    "NAMES utf8mb4",
    "time_zone = '+00:00'",
    "sql_mode = 'STRICT_ALL_TABLES,ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'",
    "sql_select_limit = 18446744073709551615",
    "max_execution_time = 0",
)
"""These settings give each value one text form on every server, and let a long comparison finish."""

_SYSTEM_SCHEMAS: Final = ("mysql", "sys", "information_schema", "performance_schema")

_BINARY: Final = re.compile(r"(var)?binary|\w*blob|geom|(multi)?(point|linestring|polygon)|vector")
_LARGE: Final = re.compile(r"\w*text|json")
_FLOATING: Final = re.compile(r"float|double")
_EXACT: Final = re.compile(r"(tiny|small|medium|big)?int|decimal|year|bit")

_TABLES: Final = """
SELECT table_schema, table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE'
"""
_COLUMNS: Final = """
SELECT table_schema, table_name, column_name, CONVERT(column_type USING utf8mb4), generation_expression <> ''
FROM information_schema.columns ORDER BY ordinal_position
"""
_UNIQUE_INDEXES: Final = """
SELECT table_schema, table_name, index_name, column_name, nullable = 'YES'
FROM information_schema.statistics WHERE non_unique = 0 ORDER BY seq_in_index
"""


def quote_name(*parts: str) -> str:
    return ".".join("`" + part.replace("`", "``") + "`" for part in parts)


def quote_text(text: str) -> str:
    return f"'{pymysql.converters.escape_string(text)}'"


def literal(column: Column, value: Value) -> str:
    """Return the SQL for a value that `MysqlReader` has read from the column."""
    if value is None:
        return "NULL"
    if _BINARY.match(column.type) and re.fullmatch(r"0x[0-9a-f]*", value):
        return f"X'{value[2:]}'"
    # MySQL would compare a quoted number as a double, which cannot hold every BIGINT or DECIMAL.
    if _EXACT.match(column.type) and re.fullmatch(r"-?[0-9]+(\.[0-9]+)?", value):
        return value
    return quote_text(value)


def value_of(column: Column) -> str:
    """Return an expression for the column's bytes, or for its exact text."""
    name = quote_name(column.name)
    if _BINARY.match(column.type):
        return name
    if _FLOATING.match(column.type):  # as text, a FLOAT has six digits, and a DOUBLE at most 22 characters
        name = f"CAST({name} AS JSON)"
    elif column.type.startswith("bit"):
        name += " + 0"
    return f"CONVERT({name} USING utf8mb4)"


def decoded(values: Iterable[bytes | str | None]) -> tuple[Value, ...]:
    """Convert the results of `value_of`."""
    return tuple(f"0x{each.hex()}" if isinstance(each, bytes) else each for each in values)


def checksum_of(table: Table) -> str:
    """Return an expression for a 64-bit hash of the row."""
    return f"CAST(CONV(LEFT(SHA2({_text_of(table.columns)}, 256), 16), 16, 10) AS UNSIGNED)"


def key_hash_of(table: Table) -> str:
    return f"CRC32({_text_of(table.columns_named(table.key or table.names))})"


def _text_of(columns: Iterable[Column]) -> str:
    """Return an expression that joins the values unambiguously.

    Large values are hashed first, because a result above max_allowed_packet would silently become NULL.
    """
    parts = (
        f"QUOTE(SHA2({value_of(each)}, 256))"
        if _BINARY.match(each.type) or _LARGE.match(each.type)
        else f"QUOTE({value_of(each)})"
        for each in columns
    )
    return f"""CONCAT({", ".join(["''", *parts])})"""


class MysqlReader:
    """A snapshot of some schemas of a server; by default, of all but the system schemas."""

    encoding = "utf8mb4"

    def __init__(self, connection: "pymysql.Connection[Any]", schemas: Collection[str] = ()) -> None:
        self._connection, self._schemas = connection, schemas
        connection.set_character_set("utf8mb4")
        # The server waits while the client reads the other side, and a sort needs room for whole rows.
        limits = ("net_write_timeout = 86400", "wait_timeout = 86400", "sort_buffer_size = 33554432")
        for each in (*SETTINGS, *limits, "SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ"):
            self.query(f"SET {each}")
        self.query("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")

    def query(self, statement: str) -> list[Any]:
        with self._connection.cursor(Cursor) as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def sees(self, schema: str) -> bool:
        return schema in self._schemas if self._schemas else schema not in _SYSTEM_SCHEMAS

    def tables(self) -> dict[TableName, Table]:
        columns = defaultdict[TableName, list[Column]](list)
        for schema, table, name, type, generated in self.query(_COLUMNS):
            columns[TableName(schema, table)].append(Column(name, _without_width(type), bool(generated)))
        keys = self._keys()
        return {
            name: Table(name, tuple(columns[name]), keys.get(name, ()))
            for name in map(TableName._make, self.query(_TABLES))
            if self.sees(name.schema)
        }

    def _keys(self) -> dict[TableName, tuple[str, ...]]:
        indexes = defaultdict[tuple[bool, str, TableName], list[str]](list)
        for schema, table, index, column, nullable in self.query(_UNIQUE_INDEXES):
            usable = "" if nullable or column is None else column
            indexes[index == "PRIMARY", index, TableName(schema, table)].append(usable)
        # The primary key sorts last, and so replaces the table's other indexes.
        return {name: tuple(key) for (_, _, name), key in sorted(indexes.items()) if all(key)}

    def count(self, table: Table) -> int:
        return int(self.query(f"SELECT count(*) FROM {quote_name(*table.name)}")[0][0])

    def checksums(self, table: Table) -> dict[int, tuple[int, int]]:
        found = self.query(
            f"SELECT {key_hash_of(table)} & {BUCKETS - 1}, count(*), sum({checksum_of(table)})"
            f" FROM {quote_name(*table.name)} GROUP BY 1"
        )
        return {bucket: (count, int(total)) for bucket, count, total in found}

    def rows(self, table: Table, buckets: Collection[int]) -> Generator[Row]:
        selected = [key_hash_of(table), checksum_of(table), *map(value_of, table.columns)]
        with self._connection.cursor(SSCursor) as cursor:
            cursor.execute(
                f"SELECT {', '.join(selected)} FROM {quote_name(*table.name)}"
                f" WHERE {key_hash_of(table)} & {BUCKETS - 1} IN ({','.join(map(str, buckets))}) ORDER BY 1"
            )
            for row in cursor:
                yield Row(row[0], row[1], decoded(row[2:]))

    def values(self, table: TableName, columns: Iterable[Column]) -> Generator[tuple[Value, ...]]:
        """Yield all rows, without their hashes."""
        with self._connection.cursor(SSCursor) as cursor:
            cursor.execute(f"SELECT {', '.join(map(value_of, columns))} FROM {quote_name(*table)}")
            yield from map(decoded, cursor)

    def cancel(self) -> None:
        # PyMySQL has no public way to interrupt a query.
        with suppress(OSError, AttributeError):
            self._connection._sock.shutdown(socket.SHUT_RDWR)  # type: ignore[attr-defined]


def _without_width(type: str) -> str:
    """Remove an integer's display width, which only versions before 8.0.19 report."""
    return re.sub(r"^(\w*int|year)\(\d+\)", r"\1", type)
