"""The MySQL implementation of `TableReader` (operations/comparison/tables.py)."""

import re
import socket
from collections import defaultdict
from collections.abc import Collection, Generator, Iterable
from contextlib import closing, suppress
from typing import Any, Final, Self

import pymysql
from pymysql.constants import ER
from pymysql.cursors import Cursor, SSCursor

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.tables import BUCKETS, Column, Row, Table
from operations.mysql import full_text
from operations.mysql.quoting import quote_text
from operations.mysql.values import CHARSET, UNTYPED_JSON, codec_of, quoted_bytes

SETTINGS: Final = (
    "NAMES utf8mb4",
    # Generated columns and indexes on expressions are computed in this zone. No TIMESTAMP depends on it (values.py).
    "time_zone = @@global.time_zone",
    # Strict mode would refuse values that a table can hold, such as ENUM's error value. Writers verify their rows.
    "sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'",
    "sql_select_limit = 18446744073709551615",
    "sql_auto_is_null = 0",
    "group_concat_max_len = 4294967295 /*!50708 , max_execution_time = 0 */",
)
"""These settings give each value one text form on every server, and let a long comparison finish."""

SYSTEM_SCHEMAS: Final = ("mysql", "sys", "information_schema", "performance_schema")

_DATABASES: Final = "SELECT schema_name FROM information_schema.schemata"
_TABLES: Final = """
SELECT table_schema, table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE'
"""
_COLUMNS: Final = """
SELECT table_schema, table_name, column_name, CONVERT(column_type USING utf8mb4), character_set_name,
    extra LIKE '%VIRTUAL GENERATED%' OR extra LIKE '%STORED GENERATED%'
FROM information_schema.columns WHERE {} ORDER BY ordinal_position
"""
_UNIQUE_INDEXES: Final = """
SELECT table_schema, table_name, index_name, column_name, nullable = 'YES'
FROM information_schema.statistics WHERE non_unique = 0 AND {} ORDER BY seq_in_index
"""
_PARTITIONS: Final = """
SELECT table_schema, table_name, partition_name, subpartition_name, partition_description
FROM information_schema.partitions WHERE partition_name IS NOT NULL AND {}
ORDER BY partition_ordinal_position, subpartition_ordinal_position
"""
_STORAGE: Final = """
SELECT t.table_id, IF(t.space_type = 'Single', s.name, t.name) FROM information_schema.innodb_tables t
LEFT JOIN information_schema.innodb_tablespaces_brief s USING (space)
"""
"""InnoDB's name of a table encodes special characters, and that of its own tablespace does not."""


def stored_database(query: full_text.Query, typed: str) -> str | None:
    """Return the server's name for the database that USE would select, if there is one."""
    fold = str.lower if _ignores_case(query) else str
    return next((name for (name,) in query(_DATABASES) if fold(name) == fold(typed)), None)


def _ignores_case(query: full_text.Query) -> bool:
    return bool(query("SELECT @@lower_case_table_names")[0][0])


def checksum_of(table: Table) -> str:
    """Return an expression for a 64-bit hash of the row."""
    return f"CAST(CONV(LEFT(SHA2({_bytes_of(table.columns)}, 256), 16), 16, 10) AS UNSIGNED)"


def key_hash_of(table: Table) -> str:
    return f"CRC32({_bytes_of(table.columns_named(table.key or table.names))})"


def _bytes_of(columns: Iterable[Column]) -> str:
    """Return an expression that joins the values unambiguously."""
    parts = (quoted_bytes(each) for column in columns for each in codec_of(column).hashed())
    return f"""CONCAT({", ".join(["''", *parts])})"""


def lists_json_types(connection: "pymysql.Connection[Any]") -> bool:
    """Return whether the server has JSON_TABLE."""
    with connection.cursor(Cursor) as cursor:
        return cursor.execute("SELECT 1 FROM DUAL WHERE 0 /*!80004 OR 1 */") == 1


class MysqlReader:
    """A snapshot of some schemas of a server; by default, of all but the system schemas.

    Two readers are comparable if they agree on `json_types`.
    """

    encoding = "utf8mb4"

    def __init__(
        self, connection: "pymysql.Connection[Any]", schemas: Collection[str] = (), *, json_types: bool = True
    ) -> None:
        self._connection, self._schemas, self._json_types = connection, schemas, json_types
        connection.set_character_set("utf8mb4")
        for each in (*SETTINGS, "SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ"):
            self.query(f"SET {each}")
        self.query("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
        self._schemas = [stored_database(self.query, each) or each for each in schemas]

    def query(self, statement: str) -> list[Any]:
        with self._connection.cursor(Cursor) as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def sees(self, schema: str) -> bool:
        return schema in self._schemas if self._schemas else schema not in SYSTEM_SCHEMAS

    def tables(self) -> dict[TableName, Table]:
        listed = ", ".join(map(quote_text, self._schemas or SYSTEM_SCHEMAS))
        is_seen = f"table_schema {'' if self._schemas else 'NOT '}IN ({listed})"
        columns = defaultdict[TableName, list[Column]](list)
        for schema, table, name, type, charset, generated in self.query(_COLUMNS.format(is_seen)):
            columns[TableName(schema, table)].append(Column(name, self._type(type, charset), bool(generated)))
        keys, partitions = self._keys(is_seen), defaultdict[TableName, list[str]](list)
        for schema, table, *partition in self.query(_PARTITIONS.format(is_seen)):
            partitions[TableName(schema, table)].append(str(partition))
        return {
            name: Table(name, tuple(columns[name]), keys.get(name, ()), partitioning=tuple(partitions[name]))
            for name in map(TableName._make, self.query(f"{_TABLES} AND {is_seen}"))
            if self.sees(name.schema) and columns[name]
        }

    def catalog(self) -> set[TableName]:
        schemas = self._schemas or {name for (name,) in self.query("SHOW DATABASES")} - {*SYSTEM_SCHEMAS}
        found = set[TableName]()
        for schema in schemas:
            try:
                listed = self.query(f"SHOW FULL TABLES FROM {quote_name(schema)}")
                found.update(TableName(schema, name) for name, kind in listed if not kind.endswith("VIEW"))
            except pymysql.Error as error:
                if error.args[0] != ER.BAD_DB_ERROR:  # only the other side may have the database
                    raise
        return found

    def stored_name(self, typed: str) -> str:
        return typed.lower() if _ignores_case(self.query) else typed

    def storage(self) -> dict[int, TableName]:
        names = {"/".join(each): each for each in self.catalog()}
        paths = ((id, it if it in names else it.partition("#p#")[0]) for id, it in self.query(_STORAGE) if it)
        return {id: names.get(path) or TableName(*path.partition("/")[::2]) for id, path in paths}

    def searches_differ(self, other: Self, table: TableName) -> bool:
        return full_text.searches_differ(self.query, table, other.query, table)

    def _type(self, type: str, charset: str | None) -> str:
        """Return the type as every version names it. Only those before 8.0.19 report an integer's display width."""
        if type == "json" and not self._json_types:
            return UNTYPED_JSON
        if charset or type.startswith(("enum(", "set(")):
            return f"{type}{CHARSET}{'utf8mb3' if charset == 'utf8' else charset or 'binary'}"
        return re.sub(r"^(\w*int|year)\(\d+\)", r"\1", type).replace("geometrycollection", "geomcollection")

    def _keys(self, is_seen: str) -> dict[TableName, tuple[str, ...]]:
        indexes = defaultdict[tuple[bool, str, TableName], list[str]](list)
        for schema, table, index, column, nullable in self.query(_UNIQUE_INDEXES.format(is_seen)):
            usable = "" if nullable or column is None else column
            indexes[index == "PRIMARY", index, TableName(schema, table)].append(usable)
        # The primary key sorts last, and so replaces the table's other indexes.
        return {name: tuple(key) for (_, _, name), key in sorted(indexes.items()) if all(key)}

    def count(self, table: Table) -> int:
        return int(self.query(f"SELECT count(*) FROM {quote_name(*table.name)}")[0][0])

    def checksums(self, table: Table) -> dict[int, tuple[int, int]]:
        selected = [f"{key_hash_of(table)} & {BUCKETS - 1}", "count(*)", f"sum({checksum_of(table)})"]
        found = self.fields(table.name, selected, "GROUP BY 1")
        return {int(bucket): (int(count), int(total)) for bucket, count, total in found}

    def rows(self, table: Table, buckets: Collection[int]) -> Generator[Row]:
        if len(buckets) == BUCKETS:
            return self.rows_where(table, "TRUE")
        listed = ",".join(map(str, buckets))
        return self.rows_where(table, f"{key_hash_of(table)} & {BUCKETS - 1} IN ({listed})")

    def rows_where(self, table: Table, condition: str) -> Generator[Row]:
        codecs = list(map(codec_of, table.columns))
        selected = [
            key_hash_of(table),
            checksum_of(table),
            *(it for each in codecs for it in each.selected()),
        ]
        with closing(self.fields(table.name, selected, f"WHERE {condition} ORDER BY 1")) as found:
            for key_hash, checksum, *rest in found:
                fields = iter(rest)
                yield Row(int(key_hash), int(checksum), tuple(each.decode(fields) for each in codecs))

    def fields(self, table: TableName, selected: Iterable[str], clauses: str = "") -> Generator[Any]:
        """Yield the rows of a query as they arrive, with bytes or None in each field."""
        connection = self._connection
        with connection.cursor(SSCursor) as cursor:
            # PyMySQL chooses its conversions when a result begins.
            decoders, connection.decoders, connection.use_unicode = connection.decoders, {}, False
            try:
                cursor.execute(f"SELECT {', '.join(selected)} FROM {quote_name(*table)} {clauses}")
            finally:
                connection.decoders, connection.use_unicode = decoders, True
            yield from cursor
            has_warnings = cursor.warning_count > 0
        warnings = self.query("SHOW WARNINGS") if has_warnings else []
        if has_warnings and not warnings:
            raise CommandFailed(f"cannot see the warnings about {table}: raise the server's max_error_count")
        if any(it[1] == ER.WARN_ALLOWED_PACKET_OVERFLOWED for it in warnings):
            raise CommandFailed(
                f"a value of {table} is too large to read: raise the server's max_allowed_packet"
            )

    def cancel(self) -> None:
        # PyMySQL has no public way to interrupt a query.
        with suppress(OSError, AttributeError):
            self._connection._sock.shutdown(socket.SHUT_RDWR)  # type: ignore[attr-defined]
