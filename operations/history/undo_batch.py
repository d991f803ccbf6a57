"""Writes the SQL that takes some whole rows of one table back to their old state."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import compress
from typing import Final

from operations.comparison.compare import RowChange
from operations.comparison.tables import Column, Row, Table, Value
from operations.history.undo_dialect import ForeignKey, KeyEnd, TableRules, UndoDialect

BATCH_ROWS: Final = 500
BATCH_CHARACTERS: Final = 2 << 20


class Section(Enum):
    """The parts of the script, in their order."""

    BEFORE_TRANSACTION = auto()
    OPENING = auto()
    BEFORE_ROWS = auto()
    ROW_CHECKS = auto()
    DELETE = auto()
    BEFORE_WRITES = auto()
    UPDATE = auto()
    INSERT = auto()
    BEFORE_DEFAULTS = auto()
    DEFAULTS = auto()
    NULLS = auto()
    AFTER_WRITES = auto()
    RESULT_CHECKS = auto()
    AFTER_ROWS = auto()
    FOREIGN_KEY_CHECKS = auto()
    RELATED = auto()
    CLOSING = auto()


class Batch:
    """The SQL for some changed rows of one table."""

    def __init__(
        self, dialect: UndoDialect, table: Table, rules: TableRules, changes: list[RowChange]
    ) -> None:
        self._sql, self._table, self._rules, self._changes = dialect, table, rules, changes
        self._relation = dialect.relation(table)
        self._position = {name: index for index, name in enumerate(table.names)}

    @property
    def rows(self) -> int:
        """How many rows the statements restore or remove."""
        return sum(each.copies for each in self._changes)

    def remove_conflicts(self, *, resumes: bool = False) -> list[RowChange]:
        """Remove and return the changes whose rows the live database does not have as the span left them.

        With `resumes`, rows that are already in their old state are only removed.
        """
        table, selected = self._table, self.selector(each.row for each in self._changes)
        found = self._sql.query(
            f"SELECT {self._sql.key_hash(table)}, {self._sql.checksum(table)}, count(*)"
            f" FROM {self._relation} WHERE {selected} GROUP BY 1, 2"
        )
        present = Counter({checksum: count for _, checksum, count in found})
        expected = {each.row.checksum for each in self._changes}
        taken = {key_hash for key_hash, checksum, _ in found if checksum not in expected}
        changes, self._changes, conflicts = self._changes, [], list[RowChange]()
        for each in changes:
            if resumes and present[each.row.checksum] == each.kept + (each.copies if each.old else 0):
                continue
            is_unchanged = (
                present[each.row.checksum] == _copies_after(each) and each.row.key_hash not in taken
            )
            (self._changes if is_unchanged else conflicts).append(each)
        return conflicts

    def statements(self) -> Iterator[tuple[Section, str]]:
        # With a key, a deleted row needs no check: its INSERT fails if the key is in use again.
        if checked := [each for each in self._changes if each.new or not self._table.key]:
            yield Section.ROW_CHECKS, self.row_check(checked)
        yield from self.writes()
        if (self._rules.recomputed or self._rules.may_adjust) and self.old_rows():
            yield Section.RESULT_CHECKS, self._result_check()

    def writes(self) -> Iterator[tuple[Section, str]]:
        deleted, updates, inserted = [], [], []
        for old, new, copies, kept in self._changes:
            if old and new and not self.reinserts(old, new):
                updates.append(self._update(old, new))
                continue
            if new:  # identical rows cannot be told apart, so all are deleted, and the kept ones inserted
                deleted.append(new)
                inserted.append((new, kept))
            if old:
                inserted.append((old, copies))
        if deleted:
            yield Section.DELETE, f"DELETE FROM {self._relation} WHERE {self.selector(deleted)}"
        if any(updates):
            yield Section.UPDATE, ";\n".join(filter(None, updates))
        yield from ((Section.INSERT, each) for each in self._inserts(inserted))

    def reinserts(self, old: Row, new: Row) -> bool:
        return any(name in self._rules.reinserted for name in self._changed(old, new))

    def old_rows(self) -> list[Row]:
        return [each.old for each in self._changes if each.old]

    def foreign_key_checks(self, key: ForeignKey) -> Iterator[str]:
        """Yield statements that fail if a restored row lacks its parent, or a removed row is still referenced."""
        if self._has(key.child) and key.is_validated:
            yield from self._parent_checks(key, self._restored_values(key))
        if self._has(key.parent):
            removed = self._key_values(key.parent, ((each.new, each.old) for each in self._changes))
            problem = f"{key.child.table} refers to a row of {key.parent.table} that would be removed"
            yield from self._orphan_checks(key, key.parent, removed, problem)

    def unvalidated_key_checks(self, key: ForeignKey) -> Iterator[str]:
        """Return a generator of the checks for the restored rows that had a parent. It holds only their key values."""
        without_rows = Batch(self._sql, self._table, self._rules, [])
        return without_rows._parent_checks(key, self._restored_values(key))

    def _has(self, end: KeyEnd) -> bool:
        return end.table == self._table.name and self._position.keys() >= set(end.columns)

    def _restored_values(self, key: ForeignKey) -> list[tuple[Value, ...]]:
        if not self._has(key.child):
            return []
        return self._key_values(key.child, ((each.old, each.new) for each in self._changes))

    def _parent_checks(self, key: ForeignKey, values: list[tuple[Value, ...]]) -> Iterator[str]:
        if not values:
            return
        if not key.is_validated:
            values = list(self._with_old_parents(key, values))
        problem = f"a restored row of {key.child.table} refers to a missing row of {key.parent.table}"
        yield from self._orphan_checks(key, key.child, values, problem)

    def _with_old_parents(
        self, key: ForeignKey, values: list[tuple[Value, ...]]
    ) -> Iterator[tuple[Value, ...]]:
        own = self._table.columns_named(key.child.columns)
        columns = [each._replace(name=name) for each, name in zip(own, key.parent.columns, strict=True)]
        for start in range(0, len(values), BATCH_ROWS):
            some = values[start : start + BATCH_ROWS]
            tests = (
                f"EXISTS (SELECT 1 FROM {key.parent.relation} WHERE {self.matching(columns, [it])})"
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
        for start in range(0, len(values), BATCH_ROWS):
            orphans = (
                f"SELECT 1 FROM {key.child.relation} c"
                f" WHERE ({self.matching(columns, values[start : start + BATCH_ROWS])})"
                f" AND NOT EXISTS (SELECT 1 FROM {key.parent.relation} p WHERE {joined}{sql.shared_lock})"
            )
            message = f"{problem} (foreign key {key.name})"
            yield sql.require(f"NOT EXISTS ({orphans}{sql.exclusive_lock})", message)

    def row_check(self, changes: list[RowChange]) -> str:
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
            f" FROM {self._relation} WHERE {self.selector(row for row, _ in rows)}"
            f"{self._sql.exclusive_lock})",
            message,
        )

    def _update(self, old: Row, new: Row) -> str:
        """Return an UPDATE, or "" if only generated columns differ."""
        names = self._changed(old, new)
        values = {
            column.name: self._sql.literal(column, value)
            for column, value in zip(self._table.columns, old.values, strict=True)
            if column.name in names and not column.generated
        }
        return self.assign(values, self.selector([new])) if values else ""

    def assign(self, values: dict[str, str], condition: str) -> str:
        """Return an UPDATE that changes no other columns, not even those that have ON UPDATE."""
        values = {each: self._sql.name(each) for each in sorted(self._rules.automatic)} | values
        assignments = ", ".join(f"{self._sql.name(name)} = {value}" for name, value in values.items())
        return f"UPDATE {self._relation} SET {assignments} WHERE {condition}"

    def _inserts(self, rows: list[tuple[Row, int]]) -> Iterator[str]:
        columns = [each for each in self._table.columns if not each.generated]
        names = [each.name for each in columns]
        lines, characters = [], 0
        for row, copies in rows:
            line = f"  ({', '.join(map(self._sql.literal, columns, self._values(row, names)))})"
            for _ in range(copies):
                lines.append(line)
                characters += len(line)
                if characters >= BATCH_CHARACTERS:
                    yield self._sql.insert(self._table.name, names, lines)
                    lines, characters = [], 0
        if lines:
            yield self._sql.insert(self._table.name, names, lines)

    def _changed(self, old: Row, new: Row) -> list[str]:
        return [name for name, index in self._position.items() if old.values[index] != new.values[index]]

    def _values(self, row: Row, names: Iterable[str]) -> tuple[Value, ...]:
        return tuple(row.values[self._position[name]] for name in names)

    def selector(self, rows: Iterable[Row]) -> str:
        """Return a condition for these rows: by their key, or else by their checksum."""
        if key := self._table.key:
            return self.matching(self._table.columns_named(key), [self._values(row, key) for row in rows])
        return f"{self._sql.checksum(self._table)} IN ({', '.join(str(row.checksum) for row in rows)})"

    def matching(self, columns: Sequence[Column], rows: Sequence[Sequence[Value]]) -> str:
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
