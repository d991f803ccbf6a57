"""Reads the facts of an undo, and the rows that the span changed, from the three states."""

import marshal
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from itertools import groupby
from typing import Any, Final

from cluster.engines.table_name import TableName
from operations.comparison.compare import Progress, RowChange, changed_rows, compare
from operations.comparison.coverage import Compared
from operations.comparison.tables import BUCKETS, Column, Row, Table, TableReader
from operations.comparison.text import change_json
from operations.history.undo.dialect import Batch, UndoDialect
from operations.history.undo.facts import Change, Facts, RowList
from runtime.files.temporary import Spool

_ALL_BUCKETS: Final = range(BUCKETS)
_BATCH_ROWS: Final = 1000
_BATCH_CHARACTERS: Final = 1 << 20
_TABLE_BYTES_IN_MEMORY: Final = 256 << 10
_SAMPLE_ROWS: Final = 100


class Reading:
    """The facts, and a copy of the changed rows that outlasts the readers. Call `read` once, and `close` at the end."""

    def __init__(self, dialect: UndoDialect, old: TableReader, new: TableReader, live: TableReader) -> None:
        self._dialect, self._old, self._new, self._live = dialect, old, new, live
        self._spools: dict[TableName, Spool] = {}
        self._batch: Batch = []
        self._characters = 0
        self._current: Change | None = None
        self.facts = Facts(old.tables(), new.tables(), live.tables())
        self.compared = Compared()
        self.sample: list[dict[str, Any]] = []

    def close(self) -> None:
        for each in self._spools.values():
            each.close()

    def batches(self, table: TableName) -> Iterator[Batch]:
        return map(marshal.loads, self._spools.get(table, ()))

    def read(self, only: Collection[TableName] | None, progress: Progress | None) -> Facts:
        facts, old, new = self.facts, self._old, self._new
        before, after = facts.before, facts.after
        narrowed = {name for name in before.keys() & after.keys() if _lost(before[name], after[name])}

        def add(table: Table, rows: RowChange) -> None:
            if table.name not in narrowed:
                if table.name not in facts.changes:
                    self._begin(_with(before[table.name], table.names, table.key), table)
                self._add(rows)

        facts.differences = compare(old, new, only, progress, add, self.compared)
        facts.dropped_schemas = self._dialect.dropped_schemas()
        if facts.differences:
            then, afterwards = old.storage(), new.storage()
            pairs = {(then[id], afterwards[id]) for id in then.keys() & afterwards.keys()}
            facts.moved = sorted(each for each in pairs if each[0] != each[1])
        for each in facts.differences:
            if each.only_in == "old" and each.name not in dict(facts.moved):
                self._begin(before[each.name], before[each.name]).is_dropped = True
                self._add_all(_all_rows(old, before[each.name]))
            elif each.name in narrowed:
                self._read_narrowed(before[each.name], after[each.name])
            if each.rows_differ and not each.only_in and each.name in facts.live:
                self._read_partitions(before[each.name], after[each.name], facts.live[each.name])
        self._flush()
        facts.changes = {
            name: it for name, it in facts.changes.items() if name in self._spools or it.lost or it.is_dropped
        }
        for change in facts.changes.values():
            if change.live:
                change.rules = self._dialect.rules(change.live)
        return facts

    def _read_narrowed(self, before: Table, after: Table) -> None:
        """Read a table that the span has left without some of its columns."""
        name, key = before.name, before.key if set(before.key) == set(after.key) else ()
        # A column that was renamed is compared under its old name, which the plan requires it to have again.
        names = {each: each for each in before.names if each in after.names}
        for column in _lost(before, after):
            if new_name := self._new_name(before, after, column, key):
                self.facts.renamed[name, column.name] = names[column.name] = new_name
        lost = [each.name for each in _lost(before, after) if each.name not in names]
        stored = _with(after, names.values(), key)
        columns = tuple(it._replace(name=each) for each, it in zip(names, stored.columns, strict=True))
        change = self._begin(_with(before, [*names, *lost], key), replace(stored, columns=columns))
        if key or not lost:
            self._add_all(changed_rows({self._old: change.old, self._new: stored}, _ALL_BUCKETS))
        if key and lost and change.live and set(key) == set(change.live.key):
            self._read_later_rows(change, change.live)

    def _new_name(self, before: Table, after: Table, column: Column, key: tuple[str, ...]) -> str:
        """Where a column's number is only its position, the same values under that number mean a rename."""
        then, afterwards = self._dialect.column_numbers(before, after)
        for each in after.columns:
            if each.name not in before.names and afterwards[each.name] == then[column.name]:
                if self._dialect.numbers_are_ids:
                    return each.name
                old, new = _with(before, [*key, column.name], key), _with(after, [*key, each.name], key)
                rows = changed_rows({self._old: old, self._new: new}, _ALL_BUCKETS)
                if each.type == column.type and not sum(bool(it.old and it.new) for it in rows):
                    return each.name
        return ""

    def _read_later_rows(self, change: Change, live: Table) -> None:
        name, key = change.name, change.old.key
        present = _with(live, [*key, *(each for each in change.lost if each in live.names)], key)
        self.facts.later_rows |= {(name, each): RowList() for each in change.lost}
        sides = {self._new: _with(change.new, key, key), self._live: present}
        for old, row, *_ in changed_rows(sides, _ALL_BUCKETS):
            values = dict(zip(present.names, row.values, strict=True)) if row else {}
            for each in change.lost:
                if values.get(each) is not None:
                    self.facts.in_use.add((name, each))
                elif row and not old:
                    self.facts.later_rows[name, each].add(present, row)

    def _read_partitions(self, before: Table, after: Table, live: Table) -> None:
        later, present = {it.bounds: it for it in after.partitions}, {it.bounds for it in live.tree}
        common = [each for each in before.names if each in after.names]
        for each in (it for it in before.partitions if it.bounds not in present):
            same = later.get(each.bounds)
            rows_after = self._new.checksums(_with(same, common, ())) if same else {}
            if self._old.checksums(_with(each, common, ())) != rows_after:
                self.facts.lost_partitions[before.name] = each.name

    def _begin(self, old: Table, new: Table) -> Change:
        self._flush()
        self._current = self.facts.changes[old.name] = Change(old, new, self.facts.live.get(old.name))
        return self._current

    def _add_all(self, changes: Iterable[RowChange]) -> None:
        for each in changes:
            self._add(each)

    def _add(self, rows: RowChange) -> None:
        change, (old, new, copies, kept) = self._current, rows
        assert change is not None
        if old and new:
            change.updated += 1
            pairs = zip(change.new.columns, old.values, new.values, strict=False)
            change.columns.update(column.name for column, was, became in pairs if was != became)
        elif old:
            change.deleted += copies
        else:
            change.inserted += copies
        counts = (kept + copies * bool(old), kept + copies * bool(new))
        row = rows.row
        for total, side, count in ((change.old_total, old, counts[0]), (change.new_total, new, counts[1])):
            total.count += count
            total.checksum += count * (side or row).checksum
            self._characters += count * sum(map(len, filter(None, (side or row).values)))
        number = change.updated + change.deleted + change.inserted if change.old.key else row.checksum
        self._batch.append((number, counts, ((old or row).values, row.values)))
        if len(self.sample) < _SAMPLE_ROWS:
            padded = new and new._replace(values=new.values + (None,) * len(change.lost))
            self.sample.append(change_json(change.old, rows._replace(new=padded)))
        if len(self._batch) >= _BATCH_ROWS or self._characters >= _BATCH_CHARACTERS:
            self._flush()

    def _flush(self) -> None:
        if self._current and self._batch:
            if self._current.name not in self._spools:
                self._spools[self._current.name] = Spool(_TABLE_BYTES_IN_MEMORY)
            self._spools[self._current.name].extend([marshal.dumps(self._batch)])
        self._batch, self._characters = [], 0

    def name_rows(self, change: Change, numbers: Collection[int], rows: RowList) -> None:
        """Add the keys of the rows with these numbers."""
        if numbers:
            for number, _, (_, values) in (each for batch in self.batches(change.name) for each in batch):
                if number in numbers:
                    rows.name(change.new, Row(0, 0, values[: len(change.new.columns)]))


def _lost(before: Table, after: Table) -> list[Column]:
    return [each for each in before.columns if each.name not in after.names and not each.generated]


def _with(table: Table, names: Collection[str], key: tuple[str, ...]) -> Table:
    return replace(table, columns=tuple(table.columns_named(names)), key=key)


def _all_rows(old: TableReader, table: Table) -> Iterator[RowChange]:
    """Yield each row of a dropped table as a deleted one."""
    with closing(old.rows(table, _ALL_BUCKETS)) as rows:
        for _, group in groupby(rows, lambda row: row.key_hash):
            yield from (RowChange(row, None, copies) for row, copies in Counter(group).items())
