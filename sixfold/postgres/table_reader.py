"""The PostgreSQL implementation of `TableReader` (sixfold/comparison/tables.py)."""

from collections.abc import Collection, Generator, Iterable
from contextlib import suppress
from typing import Any, Final

import psycopg

from sixfold.comparison.tables import BUCKETS, Column, Row, Table, TableName

SETTINGS: Final = (
    "client_encoding = 'UTF8'",
    "standard_conforming_strings = on",
    "search_path = pg_catalog, pg_temp",
    "quote_all_identifiers = off",
    "DateStyle = 'ISO, YMD'",
    "IntervalStyle = postgres",
    "TimeZone = 'UTC'",
    "extra_float_digits = 3",
    "bytea_output = hex",
    "lc_monetary = 'C'",
    "xmloption = content",
    "array_nulls = on",
    "row_security = off",
    "jit = off",
    "statement_timeout = 0",
    "idle_in_transaction_session_timeout = 0",
)
"""These settings give each value one text form on every server, and let a long comparison finish."""

_COLUMNS: Final = """
SELECT n.nspname, c.relname, c.relkind = 'p', c.relpersistence = 'u',
    coalesce((
        SELECT array_agg(ARRAY[attname::text, format_type(atttypid, atttypmod), attgenerated::text] ORDER BY attnum)
        FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    ), '{}'),
    coalesce((
        SELECT array_agg(a.attname::text ORDER BY k.position)
        FROM pg_index i, unnest(i.indkey) WITH ORDINALITY k (attnum, position)
        LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.attnum
        WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL
            AND k.position <= i.indnkeyatts
        GROUP BY i.indexrelid, i.indisprimary HAVING every(coalesce(a.attnotnull, false))
        ORDER BY i.indisprimary DESC, 1 LIMIT 1
    ), '{}')
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't'
    AND n.nspname NOT IN ('pg_catalog', 'information_schema')
"""


def quote_name(*parts: str) -> str:
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)


def relation(table: Table) -> str:
    """Name the table in a query: with its partitions, but without the tables that inherit from it."""
    return ("" if table.partitioned else "ONLY ") + quote_name(*table.name)


def hash_of(table: Table, names: Iterable[str]) -> str:
    """Return an expression for a 64-bit hash of these columns."""
    text = f"ROW({', '.join(map(quote_name, names))})::text"
    if table.transcoded:
        return f"('x' || left(encode(sha256(convert_to({text}, 'UTF8')), 'hex'), 16))::bit(64)::bigint"
    return f"hashtextextended({text}, 0)"


class PostgresReader:
    """A snapshot of the connection's database. The connection must be in autocommit mode."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection = connection
        # The buckets of one scan must fit into memory.
        for statement in (*(f"SET {each}" for each in SETTINGS), "SET work_mem = '32MB'"):
            connection.execute(statement)
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        self.encoding: str = self.query("SELECT current_setting('server_encoding')")[0][0]

    def query(self, statement: str) -> list[Any]:
        return self._connection.execute(statement).fetchall()

    def tables(self) -> dict[TableName, Table]:
        tables = (
            Table(
                TableName(schema, name),
                tuple(Column(column, type, bool(generated)) for column, type, generated in columns),
                tuple(key),
                partitioned,
                unlogged,
            )
            for schema, name, partitioned, unlogged, columns, key in self.query(_COLUMNS)
        )
        return {each.name: each for each in tables}

    def count(self, table: Table) -> int:
        return int(self.query(f"SELECT count(*) FROM {relation(table)}")[0][0])

    def checksums(self, table: Table) -> dict[int, tuple[int, int]]:
        # The planner has no statistics for the bucket. It would expect a group for each row, and sort.
        self._connection.execute("SET LOCAL enable_sort = off")
        found = self.query(
            f"SELECT {_bucket(table)}, count(*), sum({hash_of(table, table.names)})"
            f" FROM {relation(table)} GROUP BY 1"
        )
        return {bucket: (count, int(total)) for bucket, count, total in found}

    def rows(self, table: Table, buckets: Collection[int]) -> Generator[Row]:
        hashes = [hash_of(table, table.key or table.names), hash_of(table, table.names)]
        query = (
            f"SELECT {', '.join([*hashes, *map(quote_name, table.names)])} FROM {relation(table)}"
            f" WHERE {_bucket(table)} = ANY ('{{{','.join(map(str, buckets))}}}'::bigint[]) ORDER BY 1"
        )
        with self._connection.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
            for row in copy.rows():
                yield Row(int(row[0]), int(row[1]), row[2:])

    def cancel(self) -> None:
        with suppress(psycopg.Error):
            self._connection.cancel_safe(timeout=5)


def _bucket(table: Table) -> str:
    return f"({hash_of(table, table.key or table.names)} & {BUCKETS - 1})"
