"""Puts the parts of an undo together, in the order in which the engine runs them."""

import hashlib
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Final

from cluster.engines.table_name import TableName
from operations.comparison.compare import Progress
from operations.comparison.tables import TableReader
from operations.history.undo.check import Check
from operations.history.undo.dialect import Additions, Earlier
from operations.history.undo.facts import ColumnName, UndoOptions
from operations.history.undo.plan import Plan, check_obstacles, make_plan
from operations.history.undo.reading import Reading
from operations.history.undo.stage import Stage
from operations.history.undo.writes import Writes
from operations.text import counted
from runtime.files.temporary import Spool

if TYPE_CHECKING:
    from operations.history.engine import HistoryEngine, Server

_RELATED_BYTES_IN_MEMORY: Final = 8 << 20


class UndoScript:
    """The statements that reverse a difference. Call `build` once, and `close` at the end."""

    def __init__(
        self,
        engine: "HistoryEngine",
        old: TableReader,
        new: TableReader,
        live: TableReader,
        options: UndoOptions,
    ) -> None:
        self._sql = engine.undo_dialect(old, new, live)
        self._inspector = engine.undo_inspector(old, new, live)
        self._related = Spool(_RELATED_BYTES_IN_MEMORY)
        self._with_default: set[ColumnName] = set()
        self.options = options
        self.reading = Reading(self._sql, old, new, live)
        self.additions = Additions()
        self.tables: list[Writes] = []
        self.needs_rehearsal = False
        """Whether a failure could leave something behind, so that the script must first succeed on a clone."""

    def close(self) -> None:
        self.reading.close()
        self._related.close()

    def build(
        self, only: Collection[TableName] | None, source: "Server", progress: Progress | None = None
    ) -> None:
        """Read the states, and plan. `source` is the server of the old one. Raises CommandFailed."""
        sql, facts = self._sql, self.reading.read(only, progress)
        plan = make_plan(facts, self.options)
        earlier = self._add_schema(plan, source) if any(plan.dropped) else Earlier.NONE
        self.additions.notices[:0] = plan.notices
        if earlier is not Earlier.ROWS_COMMITTED:  # after its rows, a run also restores triggers
            for table in plan.tables:
                check_obstacles(table)
            self.tables = [
                Writes(each, Stage(sql, number, each.change), self.options)
                for number, each in enumerate(plan.tables, 1)
            ]
        changes = [each.stage.change for each in self.tables]
        related = sql.add_related(
            self.additions, facts.live if only is None else only, changes, self.reading.batches
        )
        self._related.extend(each.encode() for each in related)
        stages = [each.stage for each in self.tables]
        self.check = Check(self._inspector, facts, self.options, stages, self.additions.nullable)

    def _add_schema(self, plan: Plan, source: "Server") -> Earlier:
        facts = self.reading.facts
        totals = [(name, each.old_total, each.new_total) for name, each in sorted(facts.changes.items())]
        id = hashlib.sha256(repr((plan.dropped, totals)).encode()).hexdigest()[:12]
        restore = self._sql.schema_restore(plan.dropped, source, id)
        # In a column that the application uses again, NULL is a value.
        used = facts.in_use if restore.earlier is Earlier.NONE else ()
        self._with_default = {each for each in restore.with_default if each not in used}
        later = {name: rows for name, rows in facts.later_rows.items() if rows.count}
        incomplete = later.keys() - self._with_default - {*restore.numbered}
        self.additions = restore.script(incomplete)
        self.additions.notices[:0] = [
            f"{'no' if name in incomplete else 'the default'} value in the column {name[1]} for"
            f" {counted(rows.count, 'later row')}: {rows}"
            for name, rows in later.items()
        ]
        self.needs_rehearsal = bool(self.additions.restored) and not self._sql.has_transactional_ddl
        return restore.earlier

    @property
    def is_empty(self) -> bool:
        return not (self.tables or self.additions.restored or self.additions.after_commit)

    def deciding(self) -> Iterator[str]:
        """Yield the statements up to the decision about each row. An item may hold several."""
        sql, additions, changes = self._sql, self.additions, [each.stage.change for each in self.tables]
        yield from (*sql.opening(changes), *sql.application_settings, *additions.before_staging)
        for each in self.tables:
            stage = each.stage
            for side in range(2 if stage.change.live else 1):
                yield from sql.application_settings
                yield from stage.loading(self.reading.batches(stage.change.name), side)
                yield from sql.own_settings
                yield sql.refuse(self.check.of_stage(stage, side))
                yield from sql.analyze(*(stage.names[it] for it in ("ro", "n")[side]))
            yield from (*self.check.of_lookup(stage), *each.preparing())
        yield from sql.locking(changes, additions.locked)
        yield from (*sql.application_settings, *additions.before_rows, *sql.own_settings)
        for each in self.tables:
            yield from each.stage.reading_live() if each.stage.change.live else ()
            yield from each.deciding()

    def writing(self) -> Iterator[str]:
        """Yield the rest of the transaction, without its COMMIT."""
        sql, additions = self._sql, self.additions
        if not self.options.skip_changed:
            yield from (each.refusing_conflicts() for each in self.tables)
        yield from (statement for each in self.tables for statement in each.deleting())
        yield from sql.application_settings
        yield from (statement for each in self.tables for statement in each.writing())
        yield from additions.before_defaults
        yield from (statement for each in self.tables for statement in each.filling(self._with_default))
        yield from (*additions.after_rows, *map(bytes.decode, self._related), *sql.own_settings)
        yield from self.check.of_rows()
        if sql.has_transactional_ddl:
            yield from map(sql.refuse, self.check.of_definitions(sql.text))

    def finishing(self) -> Iterator[str]:
        """Yield the statements that follow the COMMIT."""
        yield from self.additions.after_commit
        if not self._sql.has_transactional_ddl:
            yield from map(self._sql.refuse, self.check.of_definitions(self._sql.text))

    def text(self) -> Iterator[str]:
        """Yield the whole script for a client program."""
        yield "-- Run this with a client that stops at the first error, such as `sixfold sql < FILE`.\n"
        yield from (f"{each};\n" for part in (self.deciding(), self.writing(), ["COMMIT"]) for each in part)
        yield from map(self._sql.delimited, self.finishing())
