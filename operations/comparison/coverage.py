"""Counts what a check has compared, and fails a check that has missed a table."""

from collections.abc import Iterable
from dataclasses import dataclass

from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.tables import Table, TableReader
from operations.text import counted, some_of


@dataclass(slots=True)
class Compared:
    """How many tables and rows a check has compared. What both sides have counts once."""

    tables: int = 0
    rows: int = 0

    def add_table(self, rows: int) -> None:
        self.tables += 1
        self.rows += rows

    def __str__(self) -> str:
        return f"Compared {counted(self.tables, 'table')} and {counted(self.rows, 'row')}."


def require_coverage(listed: Iterable[TableName], covered: Iterable[TableName]) -> None:
    """Raises CommandFailed unless a check covers every table that another query has listed."""
    if missed := sorted(map(str, set(listed) - set(covered))):
        raise CommandFailed(
            f"the comparison does not cover {some_of(missed)}, which the server's catalog lists. Check that the"
            " user may read all columns and that the schema is not changing, and try again"
        )


def all_tables(reader: TableReader) -> dict[TableName, Table]:
    """Return the reader's tables, after verifying that none is missing."""
    tables = reader.tables()
    require_coverage(reader.catalog(), (each.name for table in tables.values() for each in table.tree))
    return tables
