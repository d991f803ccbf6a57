"""Runs an undo script on the writer, and says what a failure has left behind."""

from collections.abc import Callable
from contextlib import suppress

from operations.errors import CommandFailed
from operations.history.engine import HistoryEngine, Server
from operations.history.undo_script import UndoScript


class UndoRun:
    """One run of a script."""

    def __init__(self, engine: HistoryEngine, writer: Server, script: UndoScript) -> None:
        self._engine, self._writer, self._script = engine, writer, script
        self.may_have_committed = False

    def run(self, on_connected: Callable[[], object] = lambda: None) -> None:
        engine, is_committed = self._engine, False
        try:
            with engine.connect(self._writer) as connection:
                on_connected()
                for statement in self._script.statements():
                    engine.execute(connection, statement)
                self.may_have_committed = True
                engine.execute(connection, "COMMIT")
                is_committed = True
                for statement in self._script.schema.after_commit:
                    engine.execute(connection, statement)
        except engine.ERROR as error:
            reason = engine.error_text(error).rstrip(".")
            if is_committed:
                raise CommandFailed(
                    f"the rows are restored, but not yet all constraints, indexes and triggers: {reason}. Correct"
                    " that, and repeat the command to finish the undo"
                ) from error
            if self.may_have_committed:
                raise CommandFailed(
                    f"the undo may or may not have been committed: {reason}. Repeating the command is safe"
                ) from error
            raise CommandFailed(f"nothing was undone: {reason}{self._advice()}") from error

    def _advice(self) -> str:
        if not self._script.schema.restored:
            return ""
        advice = (
            ". If later rows break an old constraint, correct them and repeat the undo. `sixfold restore-table --as`"
            " copies an old table without its foreign keys"
        )
        return (
            advice
            if self._clean_up()
            else f"{advice}. New tables or columns may remain, which the next run fills"
        )

    def _clean_up(self) -> bool:
        """Drop what was created before the transaction, and return whether nothing remains."""
        if cleanup := self._script.schema.cleanup:
            with suppress(self._engine.ERROR), self._engine.connect(self._writer) as connection:
                for statement in cleanup:
                    self._engine.execute(connection, statement)
                return True
        return not cleanup
