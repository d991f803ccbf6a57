"""Collects what a script returns, as text, up to the limits. Rows past a limit are only counted."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

RUN_S_MAX: Final = 30
ROWS_MAX: Final = 1000
"""The limit for one statement."""

VALUE_CHARACTERS_MAX: Final = 2000
CHARACTERS_MAX: Final = 1_000_000
"""The limit for all results together."""

RESULTS_MAX: Final = 100
NOTES_MAX: Final = 20

ROLLED_BACK: Final = (
    "The open transaction was rolled back: each run has its own connection. End it with COMMIT."
)

OUTCOME_UNKNOWN: Final = "The outcome is unknown: the script may have committed, or may still commit. Check the data before you run it again."

_CELL_CHARACTERS: Final = 10
"""A fixed cost for each value, so that empty values are bounded too."""


@dataclass(slots=True)
class StatementResult:
    """The result of one statement: the rows that were kept, and the count of all rows."""

    columns: list[str] | None
    """None for a statement that returns no rows."""
    tag: str = ""
    rows: list[list[str | None]] = field(default_factory=list)
    count: int = 0
    fate: str = ""
    """"rolled back" or "outcome unknown", if the statement has succeeded in a transaction that has not."""


class SqlOutput:
    """The results, notices and error of one script."""

    def __init__(self) -> None:
        self.results: list[StatementResult] = []
        self.notes: list[str] = []
        self.error = ""
        self.outcome = ""
        """What a script that has failed leaves in the database."""
        self.is_sent = False
        self._characters = 0
        self._committed = 0
        """The number of results up to the last commit."""

    def commit(self) -> None:
        self._committed = len(self.results)

    def mark_uncommitted(self, fate: str) -> None:
        for each in self.results[self._committed :]:
            each.fate = fate

    def break_off(self, error: str) -> None:
        """End the script without the engine's last word. A cancellation does not stop a commit that has begun."""
        self.error = self.error or error
        self.outcome = OUTCOME_UNKNOWN if self.is_sent else "Nothing was run."
        self.mark_uncommitted("outcome unknown")

    @property
    def has_committed(self) -> bool:
        return self._committed > 0

    def begin(self, columns: list[str] | None, tag: str = "") -> StatementResult:
        result = StatementResult(columns, tag)
        if len(self.results) < RESULTS_MAX:
            self.results.append(result)
        else:
            self._characters = CHARACTERS_MAX
            self.note(f"Only the results of the first {RESULTS_MAX} statements are shown.")
        return result

    def add_row(self, result: StatementResult, values: Iterable[str | None]) -> None:
        result.count += 1
        if len(result.rows) < ROWS_MAX and self._characters < CHARACTERS_MAX:
            result.rows.append(row := [each and _shortened(each) for each in values])
            self._characters += sum(len(each or "") + _CELL_CHARACTERS for each in row)

    def note(self, text: str) -> None:
        if len(self.notes) < NOTES_MAX and _shortened(text) not in self.notes:
            self.notes.append(_shortened(text))


def _shortened(text: str) -> str:
    return text if len(text) <= VALUE_CHARACTERS_MAX else f"{text[:VALUE_CHARACTERS_MAX]}…"
