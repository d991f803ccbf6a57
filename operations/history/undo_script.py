"""Builds the transaction that takes changed rows back to their old state.

The script runs without cascades and foreign key checks, because the difference already contains every row that a
cascade changed. So the order of tables does not matter, and cycles need no special care. The script first verifies
that the rows have not changed again. It then deletes, updates and inserts, and finally verifies the foreign keys.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import chain, compress
from tempfile import SpooledTemporaryFile
from typing import Final

from cluster.engines.table_name import TableName
from operations.comparison.compare import Progress, RowChange, TableDifference, compare
from operations.comparison.coverage import Compared
from operations.comparison.tables import Column, Row, Table, TableReader, Value
from operations.comparison.text import describe_row
from operations.errors import CommandFailed
from operations.history.undo_checks import USE_RESTORE_TABLE, check_reversible
from operations.history.undo_dialect import ForeignKey, KeyEnd, RestoresRelated, TableRules, UndoDialect

_BATCH_ROWS: Final = 500
_BATCH_ROWS_WITHOUT_KEY: Final = 20_000
"""Without a key, each batch scans the whole table."""
_BATCH_CHARACTERS: Final = 2 << 20
_SECTION_BYTES_IN_MEMORY: Final = 8 << 20
_CONFLICTS_NAMED: Final = 5


class _Section(Enum):
    """The parts of the script, in their order."""

    OPENING = auto()
    ROW_CHECKS = auto()
    DELETE = auto()
    BEFORE_WRITES = auto()
    UPDATE = auto()
    INSERT = auto()
    AFTER_WRITES = auto()
    RESULT_CHECKS = auto()
    FOREIGN_KEY_CHECKS = auto()
    RELATED = auto()
    CLOSING = auto()


class UndoScript:
    """The statements that reverse a difference. Call `build` once, and `close` at the end."""

    def __init__(self, dialect: UndoDialect, live: TableReader, *, merge: bool = False) -> None:
        self._dialect, self._merge = dialect, merge
        self._live_tables = live.tables()
        self._foreign_keys = dialect.foreign_keys()
        self._sections = {each: SpooledTemporaryFile(_SECTION_BYTES_IN_MEMORY) for each in _Section}  # noqa: SIM115
        self._tables: list[tuple[Table, TableRules]] = []
        self._batch: list[RowChange] = []
        self._batch_characters = 0
        self._unvalidated: list[Iterator[str]] = []
        """Checks of NOT VALID foreign keys. They query the old state, which is busy until the comparison ends."""
        self.compared = Compared()
        self.rows = 0
        """How many rows the script restores or removes."""
        self.conflicts = 0
        """How many of the rows have changed again in the live database. The script leaves them out."""
        self.first_conflicts: list[str] = []
        self.related: list[str] = []
        """What the script restores besides rows."""
        self.notices: list[str] = []

    @property
    def is_empty(self) -> bool:
        return not self.rows and not self.related

    def close(self) -> None:
        for each in self._sections.values():
            each.close()

    def build(
        self,
        old: TableReader,
        new: TableReader,
        only: Collection[TableName] | None = None,
        progress: Progress | None = None,
    ) -> list[TableDifference]:
        """Compare both states, and return what differs. Raises CommandFailed if that cannot be undone."""
        differences = compare(old, new, only, progress, self._add, self.compared)
        self._flush()
        check_reversible(old, new, self._live_tables, differences)
        for statement in chain.from_iterable(self._unvalidated):
            self._write(_Section.FOREIGN_KEY_CHECKS, statement)
        tables = [table for table, _ in self._tables]
        if isinstance(self._dialect, RestoresRelated):
            self._add_related(self._dialect, self._live_tables if only is None else only, tables)
        if tables or self.related:
            for statement in self._dialect.opening(tables):
                self._write(_Section.OPENING, statement)
            for statement in self._dialect.closing(tables):
                self._write(_Section.CLOSING, statement)
        return differences

    def _add_related(
        self, dialect: RestoresRelated, chosen: Collection[TableName], tables: list[Table]
    ) -> None:
        if tables:
            around = dialect.around_writes([self._live_tables[each.name] for each in tables])
            for section, written in zip((_Section.BEFORE_WRITES, _Section.AFTER_WRITES), around, strict=True):
                for statement in written:
                    self._write(section, statement)
        self.notices += [each for table in tables for each in dialect.inexact_values(table)]
        for description, statements in dialect.related(chosen, tables):
            self.related.append(description)
            for statement in statements:
                self._write(_Section.RELATED, statement)

    def statements(self) -> Iterator[str]:
        """Yield the script up to its COMMIT. An item may hold several statements."""
        for section in self._sections.values():
            section.seek(0)
            yield from map(json.loads, section)

    def text(self) -> Iterator[str]:
        """Yield the whole script for a client program, or nothing if it would change nothing."""
        if not self.is_empty:
            yield "-- Run this with a client that stops at the first error, such as `sixfold sql < FILE`.\n"
            yield from (f"{each};\n" for each in self.statements())
            yield "COMMIT;\n"

    def _write(self, section: _Section, statement: str) -> None:
        self._sections[section].write(json.dumps(statement).encode() + b"\n")

    def _add(self, table: Table, change: RowChange) -> None:
        if not self._tables or self._tables[-1][0].name != table.name:
            self._flush()
            live = self._live_tables.get(table.name)
            if live is None or (set(live.columns), set(live.key)) != (set(table.columns), set(table.key)):
                raise CommandFailed(
                    f"{table.name} no longer has the columns and the key that it had. {USE_RESTORE_TABLE}"
                )
            self._tables.append((table, self._dialect.rules(live)))
        self._batch.append(change)
        self._batch_characters += sum(
            len(value or "") for row in (change.old, change.new) if row for value in row.values
        )
        rows_max = _BATCH_ROWS if table.key else _BATCH_ROWS_WITHOUT_KEY
        if len(self._batch) >= rows_max or self._batch_characters >= _BATCH_CHARACTERS:
            self._flush()

    def _flush(self) -> None:
        if not self._batch:
            return
        table, rules = self._tables[-1]
        batch = _Batch(self._dialect, table, rules, self._batch)
        self.rows += sum(each.copies for each in self._batch)
        self._batch, self._batch_characters = [], 0
        for change in batch.remove_conflicts():
            self.rows -= change.copies
            self.conflicts += change.copies
            if len(self.first_conflicts) < _CONFLICTS_NAMED:
                self.first_conflicts.append(
                    describe_row(table, change.row, table.key or table.names, width=40)
                )
        for section, statement in batch.statements():
            if obstacle := rules.obstacles.get(section.name):
                raise CommandFailed(
                    f"cannot {section.name} rows of {table.name} safely, because of {obstacle}. Remove it until"
                    " the undo is done, or choose other tables with --table"
                )
            self._write(section, statement)
        if isinstance(self._dialect, RestoresRelated):
            self._dialect.note_restored(table, batch.old_rows())
        for key in self._foreign_keys:
            if key.child.table == table.name and not key.is_validated:
                self._unvalidated.append(batch.unvalidated_key_checks(key))
            for statement in batch.foreign_key_checks(key):
                self._write(_Section.FOREIGN_KEY_CHECKS, statement)


class _Batch:
    """The SQL for some changed rows of one table."""

    def __init__(
        self, dialect: UndoDialect, table: Table, rules: TableRules, changes: list[RowChange]
    ) -> None:
        self._sql, self._table, self._rules, self._changes = dialect, table, rules, changes
        self._relation = dialect.relation(table)
        self._position = {name: index for index, name in enumerate(table.names)}

    def remove_conflicts(self) -> list[RowChange]:
        """Remove and return the changes whose rows the live database does not have as the span left them."""
        table, selected = self._table, self._selector(each.row for each in self._changes)
        found = self._sql.query(
            f"SELECT {self._sql.key_hash(table)}, {self._sql.checksum(table)}, count(*)"
            f" FROM {self._relation} WHERE {selected} GROUP BY 1, 2"
        )
        present = Counter({checksum: count for _, checksum, count in found})
        expected = {each.row.checksum for each in self._changes}
        taken = {key_hash for key_hash, checksum, _ in found if checksum not in expected}
        changes, self._changes, conflicts = self._changes, [], list[RowChange]()
        for each in changes:
            is_unchanged = (
                present[each.row.checksum] == _copies_after(each) and each.row.key_hash not in taken
            )
            (self._changes if is_unchanged else conflicts).append(each)
        return conflicts

    def statements(self) -> Iterator[tuple[_Section, str]]:
        # With a key, a deleted row needs no check: its INSERT fails if the key is in use again.
        if checked := [each for each in self._changes if each.new or not self._table.key]:
            yield _Section.ROW_CHECKS, self._row_check(checked)
        deleted, updates, inserted = [], [], []
        for old, new, copies, kept in self._changes:
            if old and new and not any(name in self._rules.reinserted for name in self._changed(old, new)):
                updates.append(self._update(old, new))
                continue
            if new:  # identical rows cannot be told apart, so all are deleted, and the kept ones inserted
                deleted.append(new)
                inserted.append((new, kept))
            if old:
                inserted.append((old, copies))
        if deleted:
            yield _Section.DELETE, f"DELETE FROM {self._relation} WHERE {self._selector(deleted)}"
        if any(updates):
            yield _Section.UPDATE, ";\n".join(filter(None, updates))
        yield from ((_Section.INSERT, each) for each in self._inserts(inserted))
        if (self._rules.recomputed or self._rules.may_adjust) and self.old_rows():
            yield _Section.RESULT_CHECKS, self._result_check()

    def old_rows(self) -> list[Row]:
        return [each.old for each in self._changes if each.old]

    def foreign_key_checks(self, key: ForeignKey) -> Iterator[str]:
        """Yield statements that fail if a restored row lacks its parent, or a removed row is still referenced."""
        if key.child.table == self._table.name and key.is_validated:
            yield from self._parent_checks(key, self._restored_values(key))
        if key.parent.table == self._table.name:
            removed = self._key_values(key.parent, ((each.new, each.old) for each in self._changes))
            problem = f"{key.child.table} refers to a row of {key.parent.table} that would be removed"
            yield from self._orphan_checks(key, key.parent, removed, problem)

    def unvalidated_key_checks(self, key: ForeignKey) -> Iterator[str]:
        """Return a generator of the checks for the restored rows that had a parent. It holds only their key values."""
        without_rows = _Batch(self._sql, self._table, self._rules, [])
        return without_rows._parent_checks(key, self._restored_values(key))

    def _restored_values(self, key: ForeignKey) -> list[tuple[Value, ...]]:
        return self._key_values(key.child, ((each.old, each.new) for each in self._changes))

    def _parent_checks(self, key: ForeignKey, values: list[tuple[Value, ...]]) -> Iterator[str]:
        if not key.is_validated:
            values = list(self._with_old_parents(key, values))
        problem = f"a restored row of {key.child.table} refers to a missing row of {key.parent.table}"
        yield from self._orphan_checks(key, key.child, values, problem)

    def _with_old_parents(
        self, key: ForeignKey, values: list[tuple[Value, ...]]
    ) -> Iterator[tuple[Value, ...]]:
        own = self._table.columns_named(key.child.columns)
        columns = [each._replace(name=name) for each, name in zip(own, key.parent.columns, strict=True)]
        for start in range(0, len(values), _BATCH_ROWS):
            some = values[start : start + _BATCH_ROWS]
            tests = (
                f"EXISTS (SELECT 1 FROM {key.parent.relation} WHERE {self._matching(columns, [it])})"
                for it in some
            )
            yield from compress(some, self._sql.query_old(f"SELECT {', '.join(tests)}")[0])

    def _key_values(
        self, end: KeyEnd, pairs: Iterable[tuple[Row | None, Row | None]]
    ) -> list[tuple[Value, ...]]:
        """Return the complete key values that the first row of a pair has, and the second does not."""
        found = (
            self._values(row, end.columns)
            for row, other in pairs
            if row and (not other or self._values(row, end.columns) != self._values(other, end.columns))
        )
        return [values for values in dict.fromkeys(found) if None not in values]

    def _orphan_checks(
        self, key: ForeignKey, end: KeyEnd, values: list[tuple[Value, ...]], problem: str
    ) -> Iterator[str]:
        sql, own = self._sql, self._table.columns_named(end.columns)
        columns = [each._replace(name=name) for each, name in zip(own, key.child.columns, strict=True)]
        joined = " AND ".join(
            f"p.{sql.name(name)} {sql.equals(each)} c.{sql.name(each.name)}"
            for each, name in zip(columns, key.parent.columns, strict=True)
        )
        for start in range(0, len(values), _BATCH_ROWS):
            orphans = (
                f"SELECT 1 FROM {key.child.relation} c"
                f" WHERE ({self._matching(columns, values[start : start + _BATCH_ROWS])})"
                f" AND NOT EXISTS (SELECT 1 FROM {key.parent.relation} p WHERE {joined}{sql.shared_lock})"
            )
            message = f"{problem} (foreign key {key.name})"
            yield sql.require(f"NOT EXISTS ({orphans}{sql.exclusive_lock})", message)

    def _row_check(self, changes: list[RowChange]) -> str:
        rows = [(each.row, _copies_after(each)) for each in changes]
        return self._require_rows(rows, f"a row of {self._table.name} has changed since")

    def _result_check(self) -> str:
        rows = [(each.old, each.kept + each.copies) for each in self._changes if each.old]
        if not self._rules.recomputed:
            problem = "would not get their old values, as when a column has become NOT NULL"
            return self._require_rows(rows, f"rows of {self._table.name} {problem}")
        return self._require_rows(
            rows,
            f"the generated column {' or '.join(self._rules.recomputed)} of {self._table.name} would not get its old"
            " values, because its expression now gives others. Copy the rows with `sixfold restore-table --as`, or"
            " choose other tables with --table",
        )

    def _require_rows(self, rows: list[tuple[Row, int]], message: str) -> str:
        """Return a statement that fails unless the table has so many copies of each row."""
        count, total = sum(copies for _, copies in rows), sum(row.checksum * copies for row, copies in rows)
        return self._sql.require(
            f"(SELECT count(*) = {count} AND coalesce(sum({self._sql.checksum(self._table)}), 0) = {total}"
            f" FROM {self._relation} WHERE {self._selector(row for row, _ in rows)}"
            f"{self._sql.exclusive_lock})",
            message,
        )

    def _update(self, old: Row, new: Row) -> str:
        """Return an UPDATE, or "" if only generated columns differ."""
        names = {*self._changed(old, new), *self._rules.automatic}
        assignments = ", ".join(
            f"{self._sql.name(column.name)} = {self._sql.literal(column, value)}"
            for column, value in zip(self._table.columns, old.values, strict=True)
            if column.name in names and not column.generated
        )
        return assignments and f"UPDATE {self._relation} SET {assignments} WHERE {self._selector([new])}"

    def _inserts(self, rows: list[tuple[Row, int]]) -> Iterator[str]:
        columns = [each for each in self._table.columns if not each.generated]
        names = [each.name for each in columns]
        lines, characters = [], 0
        for row, copies in rows:
            line = f"  ({', '.join(map(self._sql.literal, columns, self._values(row, names)))})"
            for _ in range(copies):
                lines.append(line)
                characters += len(line)
                if characters >= _BATCH_CHARACTERS:
                    yield self._sql.insert(self._table.name, names, lines)
                    lines, characters = [], 0
        if lines:
            yield self._sql.insert(self._table.name, names, lines)

    def _changed(self, old: Row, new: Row) -> list[str]:
        return [name for name, index in self._position.items() if old.values[index] != new.values[index]]

    def _values(self, row: Row, names: Iterable[str]) -> tuple[Value, ...]:
        return tuple(row.values[self._position[name]] for name in names)

    def _selector(self, rows: Iterable[Row]) -> str:
        """Return a condition for these rows: by their key, or else by their checksum."""
        if key := self._table.key:
            return self._matching(self._table.columns_named(key), [self._values(row, key) for row in rows])
        return f"{self._sql.checksum(self._table)} IN ({', '.join(str(row.checksum) for row in rows)})"

    def _matching(self, columns: Sequence[Column], rows: Sequence[Sequence[Value]]) -> str:
        sql, first = self._sql, columns[0]
        is_list = len(rows) > 1 and len(columns) == 1 and sql.equals(first) == "="
        if is_list and not any(sql.exact_match(first, value) for (value,) in rows):
            return f"{sql.name(first.name)} IN ({', '.join(sql.literal(first, value) for (value,) in rows)})"
        return "\n  OR ".join(
            " AND ".join(
                sql.exact_match(column, value)
                or f"{sql.name(column.name)} {sql.equals(column)} {sql.literal(column, value)}"
                for column, value in zip(columns, values, strict=True)
            )
            for values in rows
        )


def _copies_after(change: RowChange) -> int:
    """Return how many copies of the row existed at the end of the span."""
    return change.kept + (change.copies if change.new else 0)
