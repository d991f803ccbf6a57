"""Builds the transaction that takes changed rows back to their old state, and restores dropped tables and columns.

The script runs without cascades and foreign key checks, because the difference already contains every row that a
cascade changed. So the order of tables does not matter, and cycles need no special care. The script first verifies
that the rows have not changed again. It then deletes, updates and inserts, and finally verifies the foreign keys.
Dropped tables and columns are created before that, and get their constraints and indexes after it.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from cluster.engines.table_name import TableName
from operations.comparison.compare import Progress, RowChange, TableDifference, compare
from operations.comparison.coverage import Compared
from operations.comparison.tables import Row, Table, TableReader, Value
from operations.comparison.text import describe_row
from operations.errors import CommandFailed
from operations.history import undo_schema
from operations.history.engine import Server
from operations.history.undo_batch import BATCH_CHARACTERS, BATCH_ROWS, Batch, Section
from operations.history.undo_checks import check_live_columns, check_reversible, copy_advice, live_table
from operations.history.undo_dialect import RestoresRelated, TableRules, UndoDialect
from operations.history.undo_merge import Merge, ResultCheck, Target
from operations.history.undo_schema import ColumnName, Dropped, SchemaRestore, SchemaScript
from operations.text import counted
from runtime.files.temporary import Spool

_BATCH_ROWS_WITHOUT_KEY: Final = 20_000
"""Without a key, each batch scans the whole table."""
_SECTION_BYTES_IN_MEMORY: Final = 8 << 20
_ROWS_NAMED: Final = 5
_EVENTS: Final = {Section.DEFAULTS: "UPDATE", Section.NULLS: "UPDATE"}


class RowList:
    """A number of rows, and the keys of the first ones."""

    def __init__(self) -> None:
        self.count = 0
        self.first: list[str] = []

    def add(self, table: Table, row: Row, copies: int = 1) -> None:
        self.count += copies
        if len(self.first) < _ROWS_NAMED:
            values = row.values + (None,) * (len(table.columns) - len(row.values))
            self.first.append(
                describe_row(table, row._replace(values=values), table.key or table.names, width=40)
            )

    def extend(self, other: "RowList") -> None:
        self.count += other.count
        self.first = (self.first + other.first)[:_ROWS_NAMED]

    def __str__(self) -> str:
        return ", ".join(self.first) + (", ..." if self.count > len(self.first) else "")


class UndoScript:
    """The statements that reverse a difference. Call `build` once, and `close` at the end.

    With `merge`, a row conflicts only if a column that the span changed has changed again.
    """

    def __init__(self, dialect: UndoDialect, live: TableReader, *, merge: bool = False) -> None:
        self._dialect, self._live, self._merge = dialect, live, merge
        self._live_tables = live.tables()
        self._foreign_keys = dialect.foreign_keys()
        self._sections = {each: Spool(_SECTION_BYTES_IN_MEMORY) for each in Section}
        self._targets: list[Target] = []
        self._batch: list[RowChange] = []
        self._batch_characters = 0
        # These two kinds of checks query the old state, which is busy until the comparison ends.
        self._result_checks = Spool(_SECTION_BYTES_IN_MEMORY)
        self._unvalidated: list[Iterator[str]] = []
        self._resumes = False
        """Whether something that the span dropped exists again, so that an earlier run may have committed."""
        self._gone = Counter[TableName]()
        self._vanished = defaultdict[TableName, RowList](RowList)
        self._filled: set[ColumnName] = set()
        self._without_value: dict[ColumnName, RowList] = {}
        self.schema = SchemaScript()
        self.compared = Compared()
        self.rows = 0
        """How many rows the script restores or removes."""
        self.changed_again = RowList()
        """The rows that have changed again in the live database. The script leaves them out."""
        self.conflicting_columns: set[str] = set()
        self.related: list[str] = []
        """What the script restores besides rows."""
        self.notices: list[str] = []

    @property
    def conflicts(self) -> int:
        return self.changed_again.count

    @property
    def first_conflicts(self) -> list[str]:
        return self.changed_again.first

    @property
    def is_empty(self) -> bool:
        return not self.rows and not self.related

    def close(self) -> None:
        for each in (*self._sections.values(), self._result_checks):
            each.close()

    def build(
        self,
        old: TableReader,
        new: TableReader,
        only: Collection[TableName] | None = None,
        progress: Progress | None = None,
        source: Server | None = None,
    ) -> list[TableDifference]:
        """Compare both states, and return what differs. Raises CommandFailed if that cannot be undone.

        `source` is the server of `old`. It is needed if the span dropped tables or columns.
        """
        before, after = old.tables(), new.tables()
        kept = before.keys() & after.keys()
        reshaped = {name for name in kept if _types(before[name]) != _types(after[name])}
        self._resumes = any(
            name in self._live_tables
            and (
                name not in after
                or {*before[name].names} - {*after[name].names} & {*self._live_tables[name].names}
            )
            for name in before.keys() - kept | reshaped
            if only is None or name in only
        )

        def add(table: Table, change: RowChange) -> None:
            if table.name not in reshaped:
                if not self._targets or self._targets[-1].table.name != table.name:
                    self._begin(table)
                self._add(change)

        differences = compare(old, new, only, progress, add, self.compared)
        self._flush()
        check_reversible(old, new, self._live_tables, differences)
        dropped = undo_schema.find_dropped(old, new, self._live, differences, self.notices)
        restore = None
        if dropped.tables or dropped.columns:
            assert source is not None
            restore = self._dialect.schema_restore(dropped, source)
        for name in (each.name for each in differences if each.columns_differ):
            self._add_reshaped(old, new, before[name], after[name], dropped, restore)
        for table in dropped.tables.values():
            self._begin(table, may_be_missing=True)
            self._add_all(undo_schema.all_rows(old, table))
        if restore:
            self._add_schema(restore)
        self._check_added_columns(differences)
        # A changed key looks like a deleted and an inserted row, so the old row may be one that a later commit removed.
        for each in differences:
            if each.deleted:
                self.changed_again.extend(self._vanished[each.name])
        self._finish(self._live_tables if only is None else only)
        return differences

    def statements(self) -> Iterator[str]:
        """Yield the script up to its COMMIT. An item may hold several statements."""
        for section in self._sections.values():
            yield from map(json.loads, section)

    def text(self) -> Iterator[str]:
        """Yield the whole script for a client program, or nothing if it would change nothing."""
        if not self.is_empty:
            yield "-- Run this with a client that stops at the first error, such as `sixfold sql < FILE`.\n"
            yield from (f"{each};\n" for each in self.statements())
            yield "COMMIT;\n"
            yield from map(_delimited, self.schema.after_commit)

    def _write(self, section: Section, *statements: str) -> None:
        self._sections[section].extend(json.dumps(each).encode() for each in statements)

    def _begin(
        self,
        table: Table,
        lost: Sequence[str] = (),
        with_default: Collection[str] = (),
        *,
        may_be_missing: bool = False,
    ) -> None:
        """Turn to the next table."""
        self._flush()
        if may_be_missing and table.name not in self._live_tables:
            generated = [each.name for each in table.columns if each.generated]
            self._targets.append(Target(table, None, TableRules((), (), {}, generated, may_adjust=True)))
            return
        live = live_table(self._live_tables, table.name)
        check_live_columns(table, live, lost)
        self._targets.append(Target(table, live, self._dialect.rules(live), lost, with_default))

    def _add_reshaped(
        self,
        old: TableReader,
        new: TableReader,
        before: Table,
        after: Table,
        dropped: Dropped,
        restore: SchemaRestore | None,
    ) -> None:
        """Add a table whose columns changed in the span."""
        name = before.name
        table, common = undo_schema.common_first(before, after)
        lost = [each.name for each in dropped.columns.get(name, ()) if not each.generated]
        with_default = [each for each in lost if restore and (name, each) in restore.with_default]
        self._begin(table, lost, with_default)
        target, present = self._targets[-1], self._live_tables[name].names
        self._without_value |= {(name, each): RowList() for each in lost}
        self._add_all(undo_schema.paired_rows({old: table, new: common}))
        self.notices += [
            f"the column {each} of {name} exists again. It gets its old values only where it is NULL"
            for each in lost
            if each in present
        ]
        if lost:
            for values in undo_schema.later_rows(new, self._live, table, set(lost) & set(present)):
                self._note_later_row(values)
        for each in with_default:
            if each not in present or (name, each) in self._filled:
                condition = f"{self._dialect.name(each)} IS NULL"
                batch = Batch(self._dialect, table, target.rules, [])
                self._write_change(Section.DEFAULTS, batch.assign({each: "DEFAULT"}, condition))
            else:
                del self._without_value[name, each]

    def _note_later_row(self, values: Mapping[str, Value]) -> None:
        table, _, _, lost, _ = self._targets[-1]
        row = Row(0, 0, tuple(map(values.get, table.names)))
        for name in lost:
            if values.get(name) is None:
                self._without_value[table.name, name].add(table, row)

    def _add_schema(self, restore: SchemaRestore) -> None:
        incomplete = set[ColumnName]()
        for (table, column), rows in self._without_value.items():
            if not rows.count:
                continue
            if (table, column) in restore.with_default or (table, column) in restore.numbered:
                outcome = "the default value"
            else:
                outcome = "no value"
                incomplete.add((table, column))
            self.notices.append(
                f"{outcome} in the column {column} for {counted(rows.count, 'later row')}: {rows}"
            )
        self.schema = schema = restore.script(incomplete)
        self.related += schema.restored
        self.notices += schema.notices
        self._write(Section.BEFORE_TRANSACTION, *schema.before_transaction)
        self._write(Section.BEFORE_ROWS, *schema.before_rows)
        self._write(Section.BEFORE_DEFAULTS, *schema.before_defaults)
        self._write(Section.AFTER_ROWS, *schema.after_rows)

    def _check_added_columns(self, differences: list[TableDifference]) -> None:
        """Refuse what would lose the values of columns that were added since, or leave them without one."""
        by_name = {each.name: each for each in differences}
        for table, live, rules, *_ in self._targets:
            added = [name for name in live.names if name not in table.names] if live else []
            difference = by_name[table.name]
            if added and not table.key and difference.inserted:
                raise CommandFailed(
                    f"{table.name} has no key, so its rows would lose their values in {', '.join(added)}, which it"
                    f" got later: choose other tables with --table. {copy_advice(table.name)}"
                )
            if added and difference.inserted and difference.deleted:
                self.notices.append(
                    f"if that span changed the keys of rows of {table.name}, they lose their values in {', '.join(added)}"
                )
            if difference.deleted and (required := [name for name in added if name in rules.required]):
                raise CommandFailed(
                    f"the restored rows of {table.name} need a value in {', '.join(required)}, which it got later."
                    f" To give it a default until the undo is done, run: ALTER TABLE {self._dialect.name(*table.name)}"
                    f" ALTER {self._dialect.name(required[0])} SET DEFAULT ..."
                )

    def _finish(self, chosen: Collection[TableName]) -> None:
        for statement in chain.from_iterable(self._unvalidated):
            self._write(Section.FOREIGN_KEY_CHECKS, statement)
        for line in self._result_checks:
            self._write(Section.RESULT_CHECKS, ResultCheck(*json.loads(line)).statement(self._dialect))
        self.notices += [
            f"{counted(count, 'row')} of {name} that the span changed and a later commit deleted will not return"
            for name, count in self._gone.items()
            if count
        ]
        existing = [each.live for each in self._targets if each.live]
        if isinstance(self._dialect, RestoresRelated):
            self._add_related(self._dialect, chosen, existing)
        if self._targets or self.related:
            self._write(Section.OPENING, *self._dialect.opening(existing))
            self._write(Section.CLOSING, *self._dialect.closing(existing))

    def _add_related(
        self, dialect: RestoresRelated, chosen: Collection[TableName], existing: list[Table]
    ) -> None:
        if self._targets:
            before, after = dialect.around_writes(existing)
            self._write(Section.BEFORE_WRITES, *before)
            self._write(Section.AFTER_WRITES, *after)
        tables = [each.table for each in self._targets]
        self.notices += [each for table in tables for each in dialect.inexact_values(table)]
        for description, statements in dialect.related(chosen, tables):
            self.related.append(description)
            for statement in statements:
                self._write(Section.RELATED, statement)

    def _add_all(self, changes: Iterable[RowChange]) -> None:
        for each in changes:
            self._add(each)
        self._flush()

    def _add(self, change: RowChange) -> None:
        self._batch.append(change)
        self._batch_characters += sum(
            len(value or "") for row in (change.old, change.new) if row for value in row.values
        )
        rows_max = BATCH_ROWS if self._targets[-1].table.key else _BATCH_ROWS_WITHOUT_KEY
        if len(self._batch) >= rows_max or self._batch_characters >= BATCH_CHARACTERS:
            self._flush()

    def _flush(self) -> None:
        if not self._batch:
            return
        target, changes = self._targets[-1], self._batch
        table, live = target.table, target.live
        self._batch, self._batch_characters = [], 0
        if live and table.key and (self._merge or self._resumes or {*live.names} != {*table.names}):
            merge = Merge(self._dialect, target, changes, by_column=self._merge, resumes=self._resumes)
            batches, conflicts, old_rows = list(merge.batches), merge.conflicts, merge.old_rows
            statements = merge.statements(self._foreign_keys)
            self.conflicting_columns |= merge.conflicting_columns
            self._gone[table.name] += merge.gone
            for row in merge.vanished:
                self._vanished[table.name].add(table, row)
            self._filled |= {(table.name, each) for each in merge.filled}
            for values in merge.without_value:
                self._note_later_row(values)
        else:
            batch = Batch(self._dialect, table, target.rules, changes)
            conflicts = batch.remove_conflicts(resumes=self._resumes) if live else []
            batches, old_rows, statements = [batch], batch.old_rows(), batch.statements()
        for change in conflicts:
            self.changed_again.add(table, change.row, change.copies)
        for section, statement in statements:
            if isinstance(statement, ResultCheck):
                self._result_checks.extend([json.dumps(statement).encode()])
            else:
                self._write_change(section, statement)
        if isinstance(self._dialect, RestoresRelated):
            self._dialect.note_restored(table, old_rows)
        for batch in batches:
            self.rows += batch.rows
            for key in self._foreign_keys:
                if key.child.table == table.name and not key.is_validated:
                    self._unvalidated.append(batch.unvalidated_key_checks(key))
                self._write(Section.FOREIGN_KEY_CHECKS, *batch.foreign_key_checks(key))

    def _write_change(self, section: Section, statement: str) -> None:
        target, event = self._targets[-1], _EVENTS.get(section, section.name)
        if obstacle := target.rules.obstacles.get(event):
            raise CommandFailed(
                f"cannot {event} rows of {target.table.name} safely, because of {obstacle}. Remove it until"
                " the undo is done, or choose other tables with --table"
            )
        self._write(section, statement)


def _types(table: Table) -> dict[str, str]:
    return {each.name: each.type for each in table.columns}


def _delimited(statement: str) -> str:
    """End a statement for MySQL's client, which would split the body of a trigger at its semicolons."""
    if ";" not in statement:
        return f"{statement};\n"
    end = "$$"
    while end in statement:
        end += "$"
    return f"DELIMITER {end}\n{statement}\n{end}\nDELIMITER ;\n"
