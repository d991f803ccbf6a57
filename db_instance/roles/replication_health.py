"""Decides whether a reader still follows its writer. Pure.

Silence counts against a reader only while a writer serves. So readers go on answering during a failover.
"""

from typing import Final

from db_instance.engines.engine import Activity
from volume.limits import READER_SILENCE_S

_GAP_S_MAX: Final = 2.0
"""While a writer serves, a reader hears that at least once a second."""


class ReplicationWatch:
    def __init__(self) -> None:
        self._term = 0
        self._since_s = self._until_s = 0.0
        """The newest time in which one writer has served without a gap."""

    def note_writer_serves(self, term: int, now_s: float) -> None:
        if term != self._term or now_s - self._until_s > _GAP_S_MAX:
            self._term, self._since_s = term, now_s
        self._until_s = now_s

    def problem(self, activity: Activity, asked_s: float) -> str:
        """Why the reader does not follow; empty if it does. `asked_s`: when the engine was asked for its activity."""
        silent_s = min(self._until_s, asked_s) - max(self._since_s, asked_s - activity.silent_s)
        if activity.trouble or silent_s < READER_SILENCE_S:
            return activity.trouble
        reason = f" ({activity.silence_reason})" if activity.silence_reason else ""
        return f"it has received nothing from the writer for {activity.silent_s:.0f} s{reason}"
