"""Merges the old values of some rows with their live state, column by column.

This serves `--merge`, and tables that have gained or lost columns. The rows must have a key.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from operations.comparison.compare import RowChange
from operations.comparison.tables import Row, Table, Value
from operations.history.undo_batch import Batch, Section
from operations.history.undo_dialect import ForeignKey, TableRules, UndoDialect

_Values = Mapping[str, Value]


class Target(NamedTuple):
    """A table that the script changes."""

    table: Table
    """Its columns before the span. The rows at the end of the span may lack the last ones."""
    live: Table | None
    """None if the script creates it."""
    rules: TableRules
    lost: Sequence[str] = ()
    """The dropped columns that get their values back. NULL in such a column means that it has none yet."""
    with_default: Collection[str] = ()
    """The lost columns whose default replaces each NULL after the rows are written."""


class ResultCheck(NamedTuple):
    """A check that some columns have their old values. Only the old state knows their checksums."""

    relation: str
    rows: str
    checksum: str
    message: str

    def statement(self, sql: UndoDialect) -> str:
        return _require_checksums(sql, self, sql.query_old(_checksum_query(self)))


def _checksum_query(check: ResultCheck) -> str:
    return f"SELECT {check.checksum} FROM {check.relation} WHERE {check.rows}"


def _require_checksums(
    sql: UndoDialect, check: ResultCheck, checksums: list[tuple[int]], empty: Collection[str] = ()
) -> str:
    """Return a statement that fails if one of the rows has another checksum, or a value in an `empty` column."""
    differs = [f"{check.checksum} NOT IN ({', '.join(str(each) for (each,) in checksums)})"]
    differs += [f"{sql.name(each)} IS NOT NULL" for each in empty]
    rows = f"SELECT 1 FROM {check.relation} WHERE ({check.rows}) AND ({' OR '.join(differs)})"
    return sql.require(f"NOT EXISTS ({rows}{sql.exclusive_lock})", check.message)


class _Update(NamedTuple):
    """A live row that gets old values in some columns."""

    merged: Row
    live: Row
    assigned: frozenset[str]
    empty: frozenset[str]
    """The lost columns in which it has no value."""


class Merge:
    """The SQL for some changed rows of one table.

    With `by_column`, only a later change of a column that the span changed is a conflict. With `resumes`, a row
    that is already in its old state is none.
    """

    def __init__(
        self,
        dialect: UndoDialect,
        target: Target,
        changes: list[RowChange],
        *,
        by_column: bool,
        resumes: bool,
    ) -> None:
        assert target.live is not None
        self._sql, self._target, self._by_column, self._resumes = dialect, target, by_column, resumes
        table, rules = target.table, target.rules
        self._live = replace(target.live, key=table.key)
        missing = tuple(each for each in table.columns if each.name not in self._live.names)
        self._wide = replace(self._live, columns=self._live.columns + missing)
        self._generated = {each.name for each in table.columns if each.generated}
        self._automatic = rules.automatic
        self._old_rows = Batch(dialect, table, rules, [])
        self._inserted, self._deleted, self._updates = list[RowChange](), list[RowChange](), list[_Update]()
        self._nulls = defaultdict[str, list[Row]](list)
        self.old_rows: list[Row] = []
        self.conflicts: list[RowChange] = []
        self.conflicting_columns: set[str] = set()
        self.gone = 0
        """How many rows that the span updated have been deleted since."""
        self.vanished: list[Row] = []
        """The rows that the span inserted, and that no longer exist under their key."""
        self.filled: set[str] = set()
        """The lost columns that get a value."""
        self.without_value: list[_Values] = []
        """Rows that the span inserted, and that stay because of a conflict."""
        found = dialect.live_rows(self._live, self._old_rows.selector(each.row for each in changes))
        present = {_key(self._live, row): row for row in found}
        for each in changes:
            self._plan(each, present.get(_key(table, each.row)))
        updated = [RowChange(each.merged, each.live) for each in self._updates if each.assigned]
        reinserted = {*rules.reinserted} - {name for name in rules.unique if not self._is_taken(name)}
        self._wide_rows = Batch(dialect, self._wide, rules._replace(reinserted=reinserted), updated)
        self.batches = (
            Batch(dialect, table, rules, self._inserted),
            Batch(dialect, self._live, rules, self._deleted),
            self._wide_rows,
        )

    def _is_taken(self, name: str) -> bool:
        """Return whether a live row has a value that another one gets back.

        Only then are the rows deleted and inserted again, which fails if any of their columns changes meanwhile.
        """
        at = self._wide.names.index(name)
        changed = (
            each.merged.values[at] for each in self._updates if each.merged.values[at] != each.live.values[at]
        )
        if not (values := [(each,) for each in changed if each is not None]):
            return False
        rows = self._old_rows.matching([self._wide.columns[at]], values)
        return bool(self._sql.query(f"SELECT 1 FROM {self._sql.relation(self._live)} WHERE {rows} LIMIT 1"))

    def _plan(self, change: RowChange, row: Row | None) -> None:
        old, new = (_values(self._target.table, each) for each in (change.old, change.new))
        now = _values(self._live, row)
        if not row:
            if not change.new:
                self._inserted.append(change)
                self._restores(change.row, self._target.lost)
            elif not old or not _agree(old, new):
                self._plan_missing(change)
        elif not change.old:
            if _agree(new, now):
                self._deleted.append(RowChange(None, row))
            else:
                self.conflicts.append(change)
                self.without_value.append(now)
        elif change.new or (self._resumes and _agree({it: old[it] for it in self._kept(old)}, now)):
            self._plan_update(change, row, old, new, now)
        else:
            self.conflicts.append(change)

    def _plan_missing(self, change: RowChange) -> None:
        if self._resumes and not change.old:
            return  # an earlier run has deleted it
        if not self._by_column:
            self.conflicts.append(change)
        elif change.old:
            self.gone += 1
        else:
            self.vanished.append(change.row)

    def _kept(self, values: _Values) -> Iterator[str]:
        return (each for each in values if each not in self._target.lost)

    def _plan_update(self, change: RowChange, row: Row, old: _Values, new: _Values, now: _Values) -> None:
        """A row with a conflict still gets its lost values, and with `by_column` those of its other columns."""
        changed = {name for name in new if old[name] != new[name]}
        if self._resumes:
            changed = {name for name in changed if now[name] != old[name]}
        again = {name for name in new if changed - self._generated and now[name] != new[name]}
        if self._by_column:
            # The engine changes generated and automatic columns along with any other.
            changed, again = changed - again, (again & changed).difference(self._generated, self._automatic)
        elif again:
            changed = set()
        empty = frozenset(name for name in self._target.lost if now.get(name) is None)
        again |= {name for name in self._target.lost if name not in empty and now[name] != old[name]}
        if again:
            self.conflicts.append(change)
            self.conflicting_columns |= again
        filled = {name for name in empty if old[name] is not None}
        self.filled |= filled
        assigned = frozenset(changed - self._generated | filled)
        if assigned or empty:
            assert change.old is not None
            self._restores(change.old, empty)
            merged = {**now, **{name: old[name] for name in changed | filled}}
            rows = (row._replace(values=tuple(map(it.get, self._wide.names))) for it in (merged, now))
            self._updates.append(_Update(next(rows), next(rows), assigned, empty))

    def _restores(self, old: Row, lost: Collection[str]) -> None:
        self.old_rows.append(old)
        for name, value in _values(self._target.table, old).items():
            if value is None and name in lost and name in self._target.with_default:
                self._nulls[name].append(old)

    def statements(self, keys: Collection[ForeignKey]) -> Iterator[tuple[Section, str | ResultCheck]]:
        inserts, deletes, updates = self.batches
        yield from inserts.statements()
        yield from deletes.statements()
        yield from ((Section.ROW_CHECKS, each) for each in self._row_checks(keys))
        yield from updates.writes()
        for name, rows in self._nulls.items():
            yield Section.NULLS, self._old_rows.assign({name: "NULL"}, self._old_rows.selector(rows))
        if self._target.rules.may_adjust:
            groups = defaultdict[frozenset[str], list[Row]](list)
            for each in self._updates:
                groups[each.assigned].append(each.live)
            problem = "would not get their old values, as when a column has become NOT NULL"
            for names, rows in groups.items():
                if names:
                    yield (
                        Section.RESULT_CHECKS,
                        self._check(rows, names, f"rows of {self._live.name} {problem}"),
                    )

    def _row_checks(self, keys: Collection[ForeignKey]) -> Iterator[str]:
        """Verify only the values on which the statements rely, so that other columns may keep changing."""
        ends = [
            set(end.columns)
            for key in keys
            for end in (key.child, key.parent)
            if end.table == self._live.name
        ]
        groups = defaultdict[tuple[frozenset[str], frozenset[str]], list[Row]](list)
        reinserted = []
        for each in self._updates:
            watched = each.assigned.union(*(end for end in ends if end & each.assigned))
            if not self._by_column and each.assigned - each.empty:
                watched |= set(self._target.table.names)
            groups[watched - each.empty, each.empty].append(each.live)
            if each.assigned and self._wide_rows.reinserts(each.merged, each.live):
                reinserted.append(RowChange(None, each.live))
        if reinserted:
            yield self.batches[1].row_check(reinserted)
        for (watched, empty), rows in groups.items():
            check = self._check(rows, watched, f"a row of {self._live.name} has changed since")
            yield _require_checksums(self._sql, check, self._sql.query(_checksum_query(check)), sorted(empty))

    def _check(self, rows: list[Row], names: Collection[str], message: str) -> ResultCheck:
        columns = tuple(
            each for each in self._wide.columns if each.name in names or each.name in self._wide.key
        )
        checksum = self._sql.checksum(replace(self._wide, columns=columns))
        return ResultCheck(self._sql.relation(self._live), self._wide_rows.selector(rows), checksum, message)


def _values(table: Table, row: Row | None) -> _Values:
    """A row from the end of the span has no values in the last columns, if those were lost."""
    return dict(zip(table.names, row.values, strict=False)) if row else {}


def _key(table: Table, row: Row) -> tuple[Value, ...]:
    values = _values(table, row)
    return tuple(values[name] for name in table.key)


def _agree(one: _Values, other: _Values) -> bool:
    """Return whether the rows are equal in the columns that both have."""
    return all(one[name] == other[name] for name in one.keys() & other.keys())
