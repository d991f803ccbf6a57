"""The SQL that decides what becomes of the rows that have changed again since the span. stage.py has the names."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from operations.comparison.text import printable
from operations.history.undo import stage as rows
from operations.history.undo.dialect import Query
from operations.history.undo.facts import ROWS_NAMED, Change, RowList, UndoOptions
from operations.history.undo.plan import TablePlan
from operations.history.undo.stage import LIVE, NEW, OLD, Stage, all_of, any_of
from operations.text import counted, some_of

_COPIES: Final = f"greatest(abs({rows.BEFORE} - {rows.AFTER}), 1)"
_NUMBER: Final = f"{rows.STATE}.{rows.NUMBER}"
_STAMPS: Final = re.compile(r"(?i).*(updat|modif|chang|touch|edit|version)\w* (timestamp|datetime|\w*int).*")
"""The name and the type of a column that applications set with every change of a row."""


@dataclass(slots=True)
class Conflicts:
    """The rows that have changed again in the live database."""

    rows: RowList = field(default_factory=RowList)
    columns: set[str] = field(default_factory=set)
    """The columns that the span and a later commit have both changed."""
    can_merge: bool = True
    """Whether a merge has no conflict if it ignores these columns, which only record that a row has changed."""

    @property
    def column_list(self) -> str:
        return printable(some_of(sorted(self.columns)))


@dataclass(slots=True)
class Outcome:
    """What a run has done."""

    rows: int = 0
    merged: list[str] = field(default_factory=list)
    """The key of each row that had changed again, and has got old values."""
    conflicts: Conflicts = field(default_factory=Conflicts)
    notices: list[str] = field(default_factory=list)


class Decider:
    """The statements for one table that exists. The methods are in the order of the script."""

    def __init__(self, plan: TablePlan, stage: Stage, options: UndoOptions) -> None:
        self.plan, self.stage, self._merge, self._change = plan, stage, options.merge, plan.change
        self._was_changed = stage.differ(plan.assigned, OLD, NEW)
        self._changed_again = stage.differ(plan.watched, LIVE, NEW)
        self._may_merge = "TRUE" if options.merge else f"NOT {rows.IS_CONFLICT}"
        self.gets_values = all_of([rows.WAS_UPDATED, any_of([rows.IS_UNCHANGED, self._may_merge])])
        """The condition that a row gets the values of dropped columns."""
        is_written = self.gets_values if self._change.lost else rows.IS_WRITTEN
        self._is_restored = any_of([rows.IS_WRITTEN, all_of([is_written, f"coalesce({rows.NOW}, 1) = 1"])])
        self.is_merged = all_of([rows.WAS_UPDATED, rows.IS_CHANGED, is_written])

    def preparing(self) -> Iterator[str]:
        """Leave out the updated rows in which only ignored, generated or dropped columns differ."""
        if self._change.lost or self._change.columns.difference(self.plan.assigned):
            yield self.stage.mark(rows.WRITES, "0", rows.OLD_AND_NEW, f"NOT {all_of([self._was_changed])}")

    def deciding(self) -> Iterator[str]:
        stage = self.stage
        for join, *conditions in self._conflicts():
            yield stage.mark(rows.CONFLICT, "1", join, *conditions)
        yield stage.mark(rows.WRITES, "0", rows.STATES, f"NOT {rows.IS_UNCHANGED}")
        if stage.key and self._change.inserted:
            is_removed = (rows.WAS_INSERTED, rows.IS_CHANGED, f"NOT {rows.IS_CONFLICT}")
            yield stage.mark(rows.WRITES, "1", rows.CHANGED_SINCE, *is_removed)
        if self.plan.assigned:
            is_still_wrong = (
                all_of([stage.differ([name], OLD, NEW), stage.same([name], LIVE, NEW)])
                for name in self.plan.assigned
            )
            yield stage.mark(
                rows.WRITES, "1", rows.ALL_VERSIONS, rows.IS_CHANGED, self._may_merge, any_of(is_still_wrong)
            )

    def _conflicts(self) -> Iterator[tuple[Any, ...]]:
        """Yield a join and its conditions for each kind of conflict."""
        stage, change, again = self.stage, self._change, self._changed_again
        if not stage.key:
            yield rows.STATES, f"NOT {rows.IS_UNCHANGED}"
            return
        if change.deleted:  # the key is in use, unless by the old row itself
            is_another = "TRUE" if change.lost else stage.differ(change.new.names, LIVE, OLD)
            yield rows.LIVE_AND_OLD, rows.WAS_DELETED, is_another
        if change.inserted:
            yield rows.LIVE_AND_NEW, rows.WAS_INSERTED, rows.IS_CHANGED, again
            if change.may_have_moved or not self._merge:
                yield rows.CHANGED_SINCE, rows.WAS_INSERTED, rows.IS_GONE
        if change.updated and self._merge:
            yield rows.ALL_VERSIONS, rows.IS_CHANGED, any_of(map(self._clashes, self.plan.assigned))
        elif change.updated:
            # A row that has changed may be a new one under a reused key, so dropped values need a merge too.
            yield rows.ALL_VERSIONS, rows.IS_CHANGED, again, "TRUE" if change.lost else self._was_changed
            yield rows.ALL_VERSIONS, rows.IS_GONE, self._was_changed

    def _clashes(self, name: str) -> str:
        """Return the condition that the span and a later commit have both changed the column."""
        if name in self._change.rules.automatic:  # the engine changes it along with any other
            return "FALSE"
        return all_of([self.stage.differ([name], OLD, NEW), self.stage.differ([name], LIVE, NEW)])

    def report(
        self, query: Query, outcome: Outcome, describe: Callable[[Change, set[int]], Iterator[str]]
    ) -> Iterator[str]:
        """Add what `deciding` has found to the outcome. The merged rows are returned, to be read after the commit."""
        stage, change, conflicts = self.stage, self._change, outcome.conflicts

        def count(join: tuple[str, ...], *conditions: str) -> int:
            return int(query(stage.select(f"coalesce(sum({_COPIES}), 0)", join, *conditions))[0][0])

        def keys(condition: str, limit: str = "") -> Iterator[str]:
            numbers = query(stage.select(_NUMBER, rows.STATES, condition) + limit)
            return describe(change, {int(number) for (number,) in numbers})

        outcome.rows += count(rows.STATES, self._is_restored)
        is_gone = (rows.IS_GONE, f"NOT {rows.IS_CONFLICT}", self._was_changed)
        if change.updated and (gone := count(rows.ALL_VERSIONS, *is_gone)):
            outcome.notices.append(
                f"{counted(gone, 'row')} of {change.name} that the span changed and a later commit deleted will not return"
            )
        if conflicting := count(rows.STATES, rows.IS_CONFLICT):
            conflicts.rows.count += conflicting
            conflicts.rows.first += keys(rows.IS_CONFLICT, f" ORDER BY 1 LIMIT {ROWS_NAMED}")
            conflicts.can_merge &= conflicting == count(rows.STATES, rows.IS_CONFLICT, rows.WAS_UPDATED)
            for column in change.new.columns_named(self.plan.assigned):
                if count(rows.ALL_VERSIONS, rows.IS_CHANGED, self._clashes(column.name)):
                    conflicts.columns.add(column.name)
                    conflicts.can_merge &= bool(_STAMPS.fullmatch(f"{column.name} {column.type}"))
        return keys(self.is_merged)

    def refusing(self, problem: str) -> str:
        """Fail if a row conflicts."""
        message = self.stage.sql.text(f"a row of {self._change.name} has changed since{problem}")
        return self.stage.sql.refuse(self.stage.select(message, rows.STATES, rows.IS_CONFLICT))
