"""Decides whether a reader's replication has stalled. Pure.

Silence counts against a reader only while a writer serves, so readers continue to serve during a failover.
"""

from typing import Final

from db_instance.engines.engine import Activity
from volume.limits import READER_STALL_S

_GAP_S_MAX: Final = 2.0
"""While a writer serves, a reader gets a confirmation of that at least once a second."""


class ReplicationWatch:
    """Compares a reader's silence with the time during which its writer is known to have served."""

    def __init__(self) -> None:
        self._term = 0
        self._since_s = self._until_s = 0.0
        """The most recent interval in which one writer has served without a gap."""

    def note_writer_serves(self, term: int, now_s: float) -> None:
        if term != self._term or now_s - self._until_s > _GAP_S_MAX:
            self._term, self._since_s = term, now_s
        self._until_s = now_s

    def problem(self, activity: Activity, asked_s: float) -> str:
        """Return why replication has stalled; empty if it has not. `asked_s` is when the engine was queried for its
        activity."""
        silent_s = min(self._until_s, asked_s) - max(self._since_s, asked_s - activity.silent_s)
        if activity.trouble or silent_s < READER_STALL_S:
            return activity.trouble
        reason = f" ({activity.silence_reason})" if activity.silence_reason else ""
        return f"it has received nothing from the writer for {activity.silent_s:.0f} s{reason}"
