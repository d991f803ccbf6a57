"""Runs an undo script on a server, and says what it did, or what a failure has left behind."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from cluster.errors import CommandFailed
from operations.comparison.text import printable
from operations.history.engine import HistoryEngine, Server
from operations.history.undo.facts import RowList
from operations.history.undo.script import UndoScript
from operations.history.undo.writes import Decision
from operations.text import counted, some_of

_STAMPS: Final = re.compile(r"(?i).*(updat|modif|chang|touch|edit|version)\w* (timestamp|datetime|\w*int).*")
"""The name and the type of a column that applications set with every change of a row."""


@dataclass(slots=True)
class Conflicts:
    """The rows that have changed again in the live database."""

    rows: RowList = field(default_factory=RowList)
    columns: set[str] = field(default_factory=set)
    """The columns that the span and a later commit have both changed."""
    ignorable: list[str] = field(default_factory=list)
    """These columns, if they only record that a row has changed, and a merge that ignores them has no conflict."""

    @property
    def column_list(self) -> str:
        return printable(some_of(sorted(self.columns)))


class ChangedAgain(CommandFailed):
    """An undo would overwrite later commits."""

    def __init__(self, conflicts: Conflicts) -> None:
        where = f", in {conflicts.column_list}" if conflicts.columns else ""
        rows = conflicts.rows
        super().__init__(
            f"nothing was undone, because {rows.count} of these rows changed again later{where}: {rows}"
        )
        self.conflicts = conflicts


class OutcomeUnknown(CommandFailed):
    """An undo has failed, but may have changed the database."""


@dataclass(slots=True)
class Outcome:
    """What a run has done."""

    rows: int = 0
    conflicts: Conflicts = field(default_factory=Conflicts)
    notices: list[str] = field(default_factory=list)


class UndoRun:
    """One run of a script. On a clone, `is_rehearsal` says that no failure matters beyond its reason."""

    def __init__(
        self, engine: HistoryEngine, server: Server, script: UndoScript, *, is_rehearsal: bool = False
    ) -> None:
        self._engine, self._server, self._script, self._is_rehearsal = engine, server, script, is_rehearsal
        self.may_have_committed = False

    def run(self, on_connected: Callable[[], object] = lambda: None) -> Outcome:
        """Raises CommandFailed, which may be ChangedAgain."""
        engine, script, is_committed = self._engine, self._script, False
        try:
            with engine.connect(self._server) as connection:
                on_connected()
                execute, query = partial(self._execute, connection), partial(_query, connection)
                execute(script.deciding())
                decisions = [each.decision(query) for each in script.tables]
                if script.options.skip_changed or not any(each.conflicts.count for each in decisions):
                    execute(script.writing())
                    self.may_have_committed = True
                    execute(["COMMIT"])
                    is_committed = True
                    execute(script.finishing())
                    return self._outcome(decisions, script.check.missing(query))
        except engine.ERROR as error:
            raise self._failure(engine.error_text(error).rstrip("."), is_committed) from error
        except CommandFailed:
            self._clean_up()
            raise
        self._clean_up()
        raise ChangedAgain(self._outcome(decisions, []).conflicts)

    def _execute(self, connection: Any, statements: Iterable[str]) -> None:
        for each in statements:
            self._engine.execute(connection, each)

    def _outcome(self, decisions: list[Decision], missing: list[str]) -> Outcome:
        outcome, reading = Outcome(), self._script.reading
        conflicts, are_stamps = outcome.conflicts, True
        for writes, found in zip(self._script.tables, decisions, strict=True):
            change = writes.stage.change
            outcome.rows += found.rows
            conflicts.rows.count += found.conflicts.count
            reading.name_rows(change, found.conflicts.first, conflicts.rows)
            conflicts.columns.update(found.columns)
            are_stamps &= not found.has_other_conflicts and all(
                _STAMPS.fullmatch(f"{each.name} {each.type}") for each in writes.stage.columns(found.columns)
            )
            if found.gone:
                outcome.notices.append(
                    f"{counted(found.gone, 'row')} of {change.name} that the span changed and a later commit"
                    " deleted will not return"
                )
            if found.inheriting.count:
                rows = RowList()
                rows.count = found.inheriting.count
                reading.name_rows(change, found.inheriting.first, rows)
                outcome.notices.append(
                    f"the old values of {', '.join(change.lost)} go by key to {counted(rows.count, 'row')} that"
                    f" changed since: {rows}"
                )
        conflicts.ignorable = sorted(conflicts.columns) if are_stamps else []
        if missing:
            outcome.notices.append(
                f"that span also dropped or renamed what does not return: {', '.join(missing)}"
            )
        return outcome

    def _failure(self, reason: str, is_committed: bool) -> CommandFailed:
        if is_committed and not self._is_rehearsal:
            return OutcomeUnknown(
                f"the rows are restored, but not yet all constraints, indexes and triggers: {reason}. Correct that,"
                " and repeat the command to finish the undo"
            )
        if self.may_have_committed and not self._is_rehearsal:
            return OutcomeUnknown(
                f"the undo may or may not have been committed: {reason}. Repeating the command is safe"
            )
        text = f"nothing was undone: {reason}"
        if self._script.additions.restored:
            text += (
                ". If later rows break an old constraint, correct them and repeat the undo. `sixfold restore-table"
                " --as` copies an old table without its foreign keys"
            )
        if self._clean_up():
            return CommandFailed(text)
        return OutcomeUnknown(f"{text}. New tables or columns may remain, which the next run fills")

    def _clean_up(self) -> bool:
        """Drop what was created before the transaction, and return whether nothing remains."""
        if self._is_rehearsal or not (cleanup := self._script.additions.cleanup):
            return True
        with suppress(self._engine.ERROR), self._engine.connect(self._server) as connection:
            self._execute(connection, cleanup)
            return True
        return False


def _query(connection: Any, query: str) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return list(cursor.fetchall())
