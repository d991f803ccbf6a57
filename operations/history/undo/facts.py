"""What the user asks of an undo, and what is known about the three states. The plan and the check start here. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from cluster.engines.table_name import TableName
from operations.comparison.compare import TableDifference
from operations.comparison.tables import Row, Table
from operations.comparison.text import describe_row

ROWS_NAMED: Final = 5

ColumnName = tuple[TableName, str]


class UndoOptions(NamedTuple):
    """The options of `sixfold undo`."""

    tables: Sequence[str] = ()
    merge: bool = False
    skip_changed: bool = False
    ignored_columns: Collection[str] = ()
    max_transactions: int | None = None
    all_transactions: bool = False

    def ignores(self, table: TableName, column: str) -> bool:
        return not {column, f"{table.name}.{column}", f"{table}.{column}"}.isdisjoint(self.ignored_columns)


class RowList:
    """A number of rows, and the keys of the first ones."""

    def __init__(self) -> None:
        self.count = 0
        self.first: list[str] = []

    def add(self, table: Table, row: Row) -> None:
        self.count += 1
        self.name(table, row)

    def name(self, table: Table, row: Row) -> None:
        if len(self.first) < ROWS_NAMED:
            self.first.append(describe_row(table, row, table.key or table.names, width=40))

    def __str__(self) -> str:
        return ", ".join(self.first) + (", ..." if self.count > len(self.first) else "")


class TableRules(NamedTuple):
    """How the rows of a live table may be changed."""

    reinserted: Collection[str] = ()
    """Columns that are restored with DELETE and INSERT, because an UPDATE could fail on a passing duplicate."""
    automatic: Collection[str] = ()
    """Columns that every UPDATE changes unless it assigns them."""
    obstacles: Mapping[str, str] = {}
    """The object, such as a trigger, that rules out INSERT, UPDATE or DELETE."""
    required: Collection[str] = ()
    """Columns that are NOT NULL and have no default."""


@dataclass(slots=True)
class Total:
    """A number of rows, and the sum of the checksums that their server has computed."""

    count: int = 0
    checksum: int = 0


@dataclass(slots=True)
class Change:
    """What the span did to the rows of one table. If it dropped columns, it has updated every row that stayed."""

    old: Table
    """The columns of `new`, followed by those that the span dropped."""
    new: Table
    """The columns that lasted through the span, or all of them if it dropped the table."""
    live: Table | None
    rules: TableRules = field(default_factory=TableRules)
    is_dropped: bool = False
    deleted: int = 0
    inserted: int = 0
    updated: int = 0
    columns: set[str] = field(default_factory=set)
    """The columns of `new` in which an updated row differs."""
    old_total: Total = field(default_factory=Total)
    new_total: Total = field(default_factory=Total)

    @property
    def name(self) -> TableName:
        return self.old.name

    @property
    def lost(self) -> list[str]:
        return self.old.names[len(self.new.columns) :]

    @property
    def result(self) -> Table:
        """The table after the undo."""
        if not self.live:
            return self.old
        missing = self.old.columns_named([each for each in self.lost if each not in self.live.names])
        return replace(self.live, columns=(*self.live.columns, *missing), key=self.old.key)

    @property
    def kept(self) -> list[str]:
        """The columns that all three states have."""
        present = set(self.result.names)
        return [each for each in self.new.names if each in present]


@dataclass(slots=True)
class Facts:
    """The tables before the span, after it, and now, and how the first two differ."""

    before: Mapping[TableName, Table]
    after: Mapping[TableName, Table]
    live: Mapping[TableName, Table]
    differences: list[TableDifference] = field(default_factory=list)
    changes: dict[TableName, Change] = field(default_factory=dict)
    dropped_schemas: Collection[int] = ()
    """The IDs of those that can return even without a table."""
    moved: list[tuple[TableName, TableName]] = field(default_factory=list)
    """The pairs of tables between which rows moved with their storage."""
    renamed: dict[ColumnName, str] = field(default_factory=dict)
    """The name that the span gave a column."""
    lost_partitions: dict[TableName, TableName] = field(default_factory=dict)
    """For a table, a partition whose rows changed in the span, and that it no longer has."""
    later_rows: dict[ColumnName, RowList] = field(default_factory=dict)
    """For a dropped column, the rows that were inserted since, and have no value in it."""
    in_use: set[ColumnName] = field(default_factory=set)
    """The dropped columns that exist again, and have values."""
