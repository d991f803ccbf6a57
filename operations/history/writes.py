"""What a transaction has written, according to the engine's log. Pure."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Final

from operations.text import some_of

INSERTED, UPDATED, DELETED = VERBS = ("inserted", "updated", "deleted")

GONE: Final = "a table that was dropped or rewritten"


@dataclass(slots=True)
class Writes:
    """The writes of one transaction. A row that it has written twice counts twice."""

    tables: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """The numbers of rows, by table and by one of VERBS."""
    sequences: set[str] = field(default_factory=set)
    changes_definitions: bool = False
    is_complete: bool = True
    """False if a part of its log was not read."""

    def __str__(self) -> str:
        tables = [
            f"{name}: {', '.join(f'{rows[verb]} {verb}' for verb in VERBS if rows[verb])}"
            for name, rows in sorted(self.tables.items(), key=lambda it: (-it[1].total(), it[0]))
        ]
        parts = ["definitions"] * self.changes_definitions + tables
        text = some_of(parts + [f"sequence {each}" for each in sorted(self.sequences)], "; ")
        if self.is_complete:
            return text or "no rows"
        return f"at least {text}" if text else "unknown"
