"""Copies the rows of one PostgreSQL table from a temporary clone into its restored definition, and checks them."""

from collections.abc import Iterator
from typing import Final

from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.coverage import Compared
from operations.comparison.tables import Column, Table
from operations.postgres import large_objects
from operations.postgres.literals import quote_text
from operations.postgres.table_reader import PostgresReader, hash_of, quote_name, relation

_WRITE_BYTES: Final = 128 << 10
_REFERENCES_PER_QUERY: Final = 5000

_COLUMNS: Final = """
SELECT attname, format_type(atttypid, atttypmod), attgenerated <> '' FROM pg_attribute
WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""


def describe(reader: PostgresReader, name: TableName) -> Table:
    """Return a table, or a partition, with its columns."""
    columns = reader.query(_COLUMNS.format(quote_text(quote_name(*name))))
    return Table(name, tuple(map(Column._make, columns)))


def copy_rows(old: PostgresReader, live: PostgresReader, table: Table) -> None:
    names = ", ".join(quote_name(each.name) for each in table.columns if not each.generated)
    target = quote_name(*table.name) + (f" ({names})" if names else "")
    unconverted = f"(ENCODING {quote_text(old.encoding)})"
    with (
        old.connection.cursor().copy(f"COPY {target} TO STDOUT {unconverted}") as source,
        live.connection.cursor().copy(f"COPY {target} FROM STDIN {unconverted}") as sink,
    ):
        pending = bytearray()
        for row in source:
            pending += row
            if len(pending) >= _WRITE_BYTES:
                sink.write(bytes(pending))
                pending.clear()
        sink.write(bytes(pending))


def check_rows(old: PostgresReader, live: PostgresReader, table: Table, compared: Compared) -> Iterator[str]:
    """Yield notices about differences that cannot be avoided. Raises CommandFailed on any other."""
    sums = ["count(*)", *(f"sum({hash_of(table, [each])})" for each in table.names)]
    [then], [now] = (each.query(f"SELECT {', '.join(sums)} FROM {relation(table)}") for each in (old, live))
    if then[0] != now[0]:
        raise CommandFailed(f"{table.name} would have {now[0]} rows instead of {then[0]}")
    compared.add_table(then[0])
    for column, before, after in zip(table.columns, then[1:], now[1:], strict=True):
        if before != after and not column.generated:
            raise CommandFailed(
                f"the column {column.name} of {table.name} would get other values: check whether its type has changed"
            )
        if before != after:
            yield f"the generated column {column.name} of {table.name} has other values, because its expression does"
    if describe(live, table.name).names != table.names:
        yield f"{table.name} inherits its columns, and now has more of them, or another order"
    yield from old.inexact_values(table)


def deleted_large_objects(old: PostgresReader, live: PostgresReader, table: Table) -> Iterator[list[int]]:
    """Yield batches of the large objects that the rows refer to, and that only the clone has."""
    for column in map(quote_name, large_objects.referring_columns(old, table.name)):
        with old.connection.cursor("referred") as cursor:
            cursor.execute(f"SELECT {column}::text FROM {relation(table)} WHERE {column} IS NOT NULL")
            while rows := cursor.fetchmany(_REFERENCES_PER_QUERY):
                yield large_objects.existing(old, large_objects.absent(live, (value for (value,) in rows)))
