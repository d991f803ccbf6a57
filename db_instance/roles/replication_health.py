"""Decides whether a reader's replication has stalled, or cannot keep up. Pure.

Silence counts against a reader only while a writer serves, so readers continue to serve during a failover.
"""

from typing import Final

from db_instance.engines.engine import Activity
from volume.limits import READER_DELAY_S_MAX, READER_STALL_S

_GAP_S_MAX: Final = 2.0
"""While a writer serves, a reader gets a confirmation of that at least once a second."""

_STOPPED_S: Final = 10.0
"""Replay that stands still for this long is paused, or waits for a query."""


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


class ReplayWatch:
    """Detects that a saturated disk keeps replay from catching up.

    A reader that is behind cannot rebase, so its overlay outgrows its memory, and the disk slows replay down further.
    """

    def __init__(self) -> None:
        self._position = 0
        self._advanced_s = 0.0
        self._earlier = Activity(0, 0)
        """An activity whose lag the reader has been replaying since `_earlier_s`, without a break."""
        self._earlier_s = 0.0

    def problem(self, activity: Activity, asked_s: float, *, disk_is_saturated: bool) -> str:
        """Return why the reader cannot keep up; empty if it can, or if it lags for another reason."""
        if activity.position != self._position:
            self._position, self._advanced_s = activity.position, asked_s
        is_delayed = activity.forbids_skipping or asked_s - self._advanced_s >= _STOPPED_S
        earlier = self._earlier
        has_reached = activity.position >= earlier.position + earlier.lag_bytes
        feeds_others = bool(activity.busy_with)  # a restart would drop their slots
        if is_delayed or has_reached or feeds_others or not disk_is_saturated:
            self._earlier, self._earlier_s = activity, asked_s
        elif asked_s - self._earlier_s > READER_DELAY_S_MAX and activity.lag_bytes > earlier.lag_bytes:
            return f"its disk is saturated, and its replay is over {READER_DELAY_S_MAX:.0f} s behind"
        return ""
