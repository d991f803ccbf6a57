"""Finds the tables and columns that a span dropped, and reads the rows that bring them back."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final, NamedTuple, Protocol

from cluster.engines.table_name import TableName
from operations.comparison.compare import RowChange, TableDifference, changed_rows
from operations.comparison.tables import BUCKETS, Column, Table, TableReader
from operations.history.undo_checks import moved_tables

_ALL_BUCKETS: Final = range(BUCKETS)

ColumnName = tuple[TableName, str]


class Dropped(NamedTuple):
    """What the span dropped. Some of it may exist again, because the user or an unfinished undo has created it."""

    tables: dict[TableName, Table]
    columns: dict[TableName, list[Column]]
    """Those of the tables that stayed."""


@dataclass(slots=True)
class SchemaScript:
    """The statements that create what the live database still lacks, by their place in the undo script."""

    before_transaction: list[str] = field(default_factory=list)
    before_rows: list[str] = field(default_factory=list)
    before_defaults: list[str] = field(default_factory=list)
    """These run after the old rows are written, and before later rows get their defaults."""
    after_rows: list[str] = field(default_factory=list)
    after_commit: list[str] = field(default_factory=list)
    cleanup: list[str] = field(default_factory=list)
    """After a rollback, each of these drops something of `before_transaction`, or fails if it has data."""
    restored: list[str] = field(default_factory=list)
    """A description of each object."""
    notices: list[str] = field(default_factory=list)

    def report_column(self, table: TableName, column: str, position: int) -> None:
        self.restored.append(f"the column {column} of {table}, in position {position}")

    def report_nullable(self, table: TableName, column: str, statement: str) -> None:
        self.notices.append(
            f"the column {column} of {table} returns without NOT NULL. When the later rows have values, run: {statement}"
        )


class SchemaRestore(Protocol):
    """An engine's definitions of what was dropped."""

    @property
    def with_default(self) -> Collection[ColumnName]:
        """The columns in which `SET column = DEFAULT` gives later rows a value."""

    @property
    def numbered(self) -> Collection[ColumnName]:
        """The identity and AUTO_INCREMENT columns. `script` numbers the later rows."""

    def script(self, incomplete: Collection[ColumnName]) -> SchemaScript:
        """`incomplete` are the columns in which later rows have no value."""


def find_dropped(
    old: TableReader,
    new: TableReader,
    live: TableReader,
    differences: Sequence[TableDifference],
    notices: list[str],
) -> Dropped:
    """Return what was dropped. The differences must have passed `check_reversible`."""
    dropped = Dropped({}, {})
    if not any(each.only_in or each.columns_differ for each in differences):
        return dropped
    before, after, present = old.tables(), new.tables(), live.tables()
    renamed = {source for source, _ in moved_tables(old, new)}
    for each in differences:
        name = each.name
        if each.only_in == "old" and name in renamed:
            notices.append(
                f"{name} was renamed in that span and has its name again; its rows stay as they are"
            )
        elif each.only_in == "old":
            dropped.tables[name] = before[name]
        elif each.columns_differ:
            added = {it.type for it in after[name].columns if it.name not in before[name].names}
            for column in (it for it in before[name].columns if it.name not in after[name].names):
                if column.type in added and _has_values(live, present.get(name), column):
                    notices.append(
                        f"the column {column.name} of {name} has values again, which stay as they are"
                    )
                else:
                    dropped.columns.setdefault(name, []).append(column)
    return dropped


def _has_values(live: TableReader, table: Table | None, column: Column) -> bool:
    """A column that was renamed back looks like one that was added again, except that it has values."""
    if not table or column not in table.columns:
        return False
    rows = live.rows(replace(table, columns=(column,), key=()), _ALL_BUCKETS)
    return sum(row.values != (None,) for row in rows) > 0


def all_rows(old: TableReader, table: Table) -> Iterator[RowChange]:
    """Yield each row of a dropped table as a deleted one."""
    with closing(old.rows(table, _ALL_BUCKETS)) as rows:
        for _, group in groupby(rows, lambda row: row.key_hash):
            yield from (RowChange(row, None, copies) for row, copies in Counter(group).items())


def common_first(before: Table, after: Table) -> tuple[Table, Table]:
    """Return the table with its common columns followed by the lost ones, and with the common ones only."""
    common = tuple(each for each in before.columns if each.name in after.names)
    lost = tuple(each for each in before.columns if each.name not in after.names and not each.generated)
    key = before.key if set(before.key) == set(after.key) else ()
    return replace(before, columns=common + lost, key=key), replace(after, columns=common, key=key)


def paired_rows(sides: dict[TableReader, Table]) -> Iterator[RowChange]:
    """Yield the changes between the results of `common_first`. If columns were lost, every row has changed."""
    return changed_rows(sides, _ALL_BUCKETS)


def later_rows(
    new: TableReader, live: TableReader, table: Table, lost: Collection[str]
) -> Iterator[Mapping[str, str | None]]:
    """Yield the key of each row that the live table got after the span, and its values in the lost columns."""
    keys = replace(table, columns=tuple(table.columns_named(table.key)))
    present = replace(keys, columns=keys.columns + tuple(each for each in table.columns if each.name in lost))
    for change in changed_rows({new: keys, live: present}, _ALL_BUCKETS):
        if not change.old:
            yield dict(zip(present.names, change.row.values, strict=True))
