"""Decides how much log a writer keeps for its readers. Pure.

A reader's instance reports its position every second. It also does so while its engine has no connection to the writer,
because it is starting, or is still replaying what it received before a failover.
"""

from collections.abc import Iterable
from typing import Final

SILENCE_S_MAX: Final = 120.0
"""How long the log is kept for a reader that has stopped reporting. It outlasts a stalled disk or a short partition."""

UNASSIGNED_S_MAX: Final = 10.0
"""The same for a reader that is not assigned: it was removed, or has got its assignment before the writer."""

UNKNOWN: Final = 0
"""The position of a reader that has not reported to this writer yet. It may need all log that is still kept."""


class ReaderPositions:
    """The position from which each of a writer's readers needs the log."""

    def __init__(self) -> None:
        self._assigned: list[str] = []
        self._reports: dict[str, tuple[int, float]] = {}
        """Each reader's last position, and when it arrived."""

    def assign(self, readers: Iterable[str]) -> None:
        """Set the cluster's readers, and forget those that were removed."""
        before, self._assigned = self._assigned, list(readers)
        for removed in {*before} - {*self._assigned}:
            self._reports.pop(removed, None)

    def note(self, reader: str, position: int, now_s: float) -> bool:
        """Record a report. Return True if no log may have been kept for this reader so far."""
        if not reader:  # the caller is no reader
            return False
        last, heard_s = self._reports.get(reader, (UNKNOWN, now_s))
        self._reports[reader] = position, now_s
        return last == UNKNOWN or now_s - heard_s >= SILENCE_S_MAX

    def needed(self, now_s: float) -> list[int]:
        """Return the positions of the readers that need the log. Silence counts from the first call, because a writer
        that is recovering takes no reports."""
        self._reports = dict.fromkeys(self._assigned, (UNKNOWN, now_s)) | {
            reader: (position, heard_s)
            for reader, (position, heard_s) in self._reports.items()
            if reader in self._assigned or now_s - heard_s < UNASSIGNED_S_MAX
        }
        return [position for position, heard_s in self._reports.values() if now_s - heard_s < SILENCE_S_MAX]
