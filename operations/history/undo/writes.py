"""The SQL that carries out the plan for one table, on its stage (stage.py has the aliases).

It runs without cascades and foreign key checks, because the difference already contains every row that a cascade
changed. So the order of tables does not matter, and cycles need no special care. Rows that are as the span left them
come straight from `o`. Those that have changed since, or that are inserted again, are first merged in `w`.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from operations.history.undo.facts import ROWS_NAMED, ColumnName, UndoOptions
from operations.history.undo.plan import TablePlan
from operations.history.undo.stage import CONFLICT, COPY, NEW, NOW, NUMBER, OLD, STEP, Stage, all_of, any_of

_UPDATE, _NOTHING, _REINSERT = "012"
"""The steps for a row that the span updated."""
_UPDATED: Final = f"{OLD} = {NEW}"
_UNCHANGED: Final = f"{NOW} IS NULL"
_COPIES: Final = f"greatest(abs({OLD} - {NEW}), 1)"

Query = Callable[[str], list[Any]]


@dataclass(slots=True)
class Found:
    """A number of staged rows, and the numbers of the first ones."""

    count: int = 0
    first: list[int] = field(default_factory=list)


@dataclass(slots=True)
class Decision:
    """What the script has decided about the rows of one table."""

    rows: int = 0
    """How many rows it restores or removes."""
    conflicts: Found = field(default_factory=Found)
    columns: list[str] = field(default_factory=list)
    """The columns that conflict even in a merge."""
    has_other_conflicts: bool = False
    """Whether a key conflicts even in a merge."""
    gone: int = 0
    """How many updated rows have been deleted since."""
    inheriting: Found = field(default_factory=Found)
    """The rows that have changed since, and get dropped values by their key."""


class Writes:
    """The statements for one table. The methods are in the order of the script."""

    def __init__(self, plan: TablePlan, stage: Stage, options: UndoOptions) -> None:
        self.plan, self.stage, self._merge = plan, stage, options.merge
        self._sql, self._change, self._lost = stage.sql, plan.change, plan.change.lost
        self._restored = [*plan.assigned, *self._lost]
        self._merges = bool(self._change.updated and self._restored)
        self._writable = [each.name for each in stage.table.columns if not each.generated]
        self._merged = dict.fromkeys([*stage.key, *(self._writable if plan.reinserted else self._restored)])
        # Under a key that recurs, a row that has changed may be another row.
        self._doubts_keys = bool(self._lost) and plan.keys_recur and not options.merge

    def preparing(self) -> Iterator[str]:
        stage = self.stage
        if self._change.updated:
            empty = (stage.is_null(each, "o") for each in self._lost)
            is_idle = all_of([stage.same(self.plan.assigned, "o", "n"), *empty])
            yield self._sql.update("r", {"sixfold_step": _NOTHING}, stage.join("onr", is_idle))
        if self._merges:
            yield stage.create("w", stage.columns(self._merged))

    def deciding(self) -> Iterator[str]:
        """Flag the conflicts, and merge the other rows."""
        if not self._change.live:
            return
        for aliases, condition in self._conflicts():
            yield self._sql.update("r", {"sixfold_conflict": "1"}, self.stage.join(aliases, condition))
        if self._merges:
            yield from self._merging()

    def _conflicts(self) -> Iterator[tuple[str, str]]:
        stage, change, same = self.stage, self._change, self.stage.same
        if not stage.key:
            yield "r", f"{NOW} <> {OLD}" if change.is_dropped else f"{NOW} IS NOT NULL"
            return
        again = f"NOT {same(self.plan.watched, 'l', 'n')}"
        if change.deleted:
            yield "lro", f"{NEW} = 0 AND NOT {same([*stage.kept, *self._lost], 'l', 'o')}"
        if change.inserted:
            # A changed key looks like a deleted and an inserted row, so the old row may be one that was removed since.
            may_vanish = self._merge and not change.deleted
            yield (
                "lrn",
                f"{OLD} = 0 AND " + (f"{NOW} = 1 AND {again}" if may_vanish else f"({NOW} = 0 OR {again})"),
            )
        if change.updated:
            clashes = [self._clash(each) for each in (self._restored if self._merge else self._lost)]
            yield "lron", f"{NOW} = 1 AND {any_of(clashes)}"
            if not self._merge:
                was_changed = f"NOT {same(self.plan.assigned, 'o', 'n')}"
                is_doubted = f"{NOW} = 1" if self._doubts_keys else "FALSE"
                yield "lron", f"({NOW} = 0 OR {again}) AND ({was_changed} OR {is_doubted})"

    def _clash(self, name: str) -> str:
        """Return the condition that the span and a later commit have both changed the column."""
        same = self.stage.same
        if name in self._lost:
            return f"(NOT {self.stage.is_null(name, 'l')} AND NOT {same([name], 'l', 'o')})"
        if name in self._change.rules.automatic:  # the engine changes it along with any other
            return "FALSE"
        return f"(NOT {same([name], 'o', 'n')} AND NOT {same([name], 'l', 'n')})"

    def _merging(self) -> Iterator[str]:
        stage, plan, update = self.stage, self.plan, self._sql.update
        moves = f"NOT {stage.same(plan.reinserted, 'o', 'n')}"
        values = {NUMBER: f"r.{NUMBER}"} | stage.values(self._merged, "t")
        yield stage.copy("w", values, "rlt", _UPDATED, f"{NOW} = 1")
        if plan.reinserted:
            yield stage.copy("w", values, "ront", _UNCHANGED, moves)
        yield from self._sql.analyze(stage.names["w"])
        for name in plan.assigned:
            is_free = "TRUE" if self._merge else f"{CONFLICT} = 0"
            yield update(
                "w", stage.values([name], "o"), stage.join("wron", is_free, stage.same([name], "w", "n"))
            )
        for name in self._lost:
            yield update(
                "w", stage.values([name], "o"), stage.join("wro", self._is_own, stage.is_null(name, "w"))
            )
        if plan.reinserted:
            differs = f"NOT {stage.same(plan.assigned, 'w', 't')}"
            yield update("r", {"sixfold_step": _REINSERT}, stage.join("wront", moves, differs))

    @property
    def _is_own(self) -> str:
        return f"{CONFLICT} = 0" if self._doubts_keys else "TRUE"

    def decision(self, query: Query) -> Decision:
        """Ask the script's session what `deciding` has found."""
        stage, change = self.stage, self._change

        def count(aliases: str, *conditions: str) -> int:
            return int(query(stage.select(f"coalesce(sum({_COPIES}), 0)", aliases, *conditions))[0][0])

        def found(aliases: str, *conditions: str) -> Found:
            first = f"{stage.select(f'r.{NUMBER}', aliases, *conditions)} ORDER BY 1 LIMIT {ROWS_NAMED}"
            rows = count(aliases, *conditions)
            return Found(rows, [int(each) for (each,) in query(first)] if rows else [])

        removed = f"{OLD} = 0 AND {NOW} = 1 AND {CONFLICT} = 0"
        decision = Decision(count("r", f"({_UNCHANGED} AND {STEP} <> {_NOTHING} OR {removed})"))
        if not change.live:
            return decision
        decision.conflicts = found("r", f"{CONFLICT} = 1")
        if self._merges:
            decision.rows += count("lrw", f"NOT {stage.same(self._restored, 'w', 'l')}")
            was_changed = f"NOT {stage.same(self.plan.assigned, 'o', 'n')}"
            decision.gone = count("lron", f"{NOW} = 0 AND {CONFLICT} = 0", was_changed)
        if self._merges and self._lost:
            is_filled = f"NOT {stage.same(self._lost, 'w', 'l')}"
            decision.inheriting = found("lrwn", is_filled, f"NOT {stage.same(self.plan.watched, 'l', 'n')}")
        if decision.conflicts.count:
            of_keys = f"({NEW} = 0 OR {OLD} = 0 AND {NOW} = 0)" if stage.key else "TRUE"
            decision.has_other_conflicts = count("r", f"{CONFLICT} = 1", of_keys) > 0
            decision.columns = self._conflicting_columns(query) if stage.key else []
        return decision

    def _conflicting_columns(self, query: Query) -> list[str]:
        stage, names = self.stage, set[str]()
        of_updated = {each: self._clash(each) for each in self._restored}
        of_inserted = {it: f"NOT {stage.same([it], 'l', 'n')}" for it in self.plan.watched}
        for aliases, kind, tests in (("lron", _UPDATED, of_updated), ("lrn", f"{OLD} = 0", of_inserted)):
            if tests:
                flags = ", ".join(f"max(CASE WHEN {each} THEN 1 END)" for each in tests.values())
                [row] = query(stage.select(flags, aliases, kind, f"{NOW} = 1"))
                names.update(name for name, flag in zip(tests, row, strict=True) if flag)
        return sorted(names)

    def refusing_conflicts(self) -> str:
        message = self._sql.text(f"a row of {self._change.name} has changed since")
        return self._sql.refuse(self.stage.select(message, "r", f"{CONFLICT} = 1"))

    def deleting(self) -> Iterator[str]:
        """Identical rows cannot be told apart, so all are deleted, and the old ones inserted."""
        stage = self.stage
        if self._change.inserted:
            removed = stage.join("rnt" if stage.key else "tr", f"{NEW} > {OLD}", f"{CONFLICT} = 0")
            yield self._sql.delete("t", removed)
        if self.plan.reinserted:
            yield self._sql.delete("t", stage.join("rwt", f"{STEP} = {_REINSERT}"))

    def writing(self) -> Iterator[str]:
        stage, names = self.stage, self.plan.updated
        if self._merges and names:
            yield self._assign(stage.values(names, "o"), "rot", _UPDATED, _UNCHANGED, f"{STEP} = {_UPDATE}")
            yield self._assign(stage.values(names, "w"), "wt", f"NOT {stage.same(names, 't', 'w')}")
        if self._change.deleted or (self._change.old_total.count and not stage.key):
            values = stage.values([it for it in self._writable if it in self._change.old.names], "o")
            yield stage.copy("t", values, "ro", _UNCHANGED, f"({NEW} > {OLD} OR o.{COPY} >= {NEW})")
        if self.plan.reinserted:
            yield stage.copy("t", stage.values(self._writable, "w"), "rw", f"{STEP} = {_REINSERT}")

    def filling(self, with_default: Collection[ColumnName]) -> Iterator[str]:
        """Give all rows without a value the default, and then let those that were NULL be so again."""
        stage = self.stage
        for name in (each for each in self._lost if (self._change.name, each) in with_default):
            yield self._assign({name: "DEFAULT"}, "t", stage.is_null(name, "t"))
            yield self._assign({name: "NULL"}, "rot", _UNCHANGED, stage.is_null(name, "o"))
            if self._merges:
                yield self._assign({name: "NULL"}, "rwt", self._is_own, stage.is_null(name, "w"))

    def _assign(self, values: dict[str, str], aliases: str, *conditions: str) -> str:
        """Return an UPDATE that changes no other columns, not even those that have ON UPDATE."""
        kept = self.stage.values(sorted(self._change.rules.automatic), "t")
        return self._sql.update("t", kept | values, self.stage.join(aliases, *conditions))
