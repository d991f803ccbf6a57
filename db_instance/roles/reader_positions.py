"""Decides how much log a writer keeps for its readers. Pure.

A reader's instance reports its position every second. It also does so while its engine has no connection to the writer,
because it is starting, or is still replaying what it received before a failover.
"""

from collections.abc import Iterable
from typing import Final

SILENCE_S_MAX: Final = 120.0
"""How long the log is kept for a reader that has stopped reporting. It outlasts a stalled disk or a short partition."""

UNKNOWN: Final = 0
"""The position of a reader that has not reported to this writer yet. It may need all log that is still kept."""


class ReaderPositions:
    """The position from which each of a writer's readers needs the log."""

    def __init__(self) -> None:
        self._positions: dict[str, int | None] = {}
        self._heard_s: dict[str, float] = {}

    def assign(self, readers: Iterable[str]) -> None:
        """Set the cluster's readers, and forget those that were removed."""
        self._positions = {each: self._positions.get(each, UNKNOWN) for each in readers}
        self._heard_s = {each: at for each, at in self._heard_s.items() if each in self._positions}

    def note(self, reader: str, position: int, now_s: float) -> None:
        """Record a report. A reader without a running engine needs no log, and reports 0."""
        if reader in self._positions:
            self._positions[reader], self._heard_s[reader] = position or None, now_s

    def needed(self, now_s: float) -> list[int]:
        """Return the positions of the readers that need the log. Silence counts from the first call, because a writer
        that is recovering takes no reports."""
        return [
            position
            for reader, position in self._positions.items()
            if now_s - self._heard_s.setdefault(reader, now_s) < SILENCE_S_MAX and position is not None
        ]
