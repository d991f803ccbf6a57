"""Decides when a reader without clients skips a bulk load of the writer, and when it returns. Pure.

Replaying a load costs CPU and fills the reader's local overlay. A new read snapshot contains the load without either.

The reader leaves the endpoints first, and stays in service if a client has connected by then. The reader
endpoint never falls back to the writer, so a relay calls such a reader back when a client has no other
instance.
"""

from collections import deque
from typing import Final

from db_instance.engines.engine import Activity
from volume.ids import Lsn
from volume.limits import MIB

UNUSED_S: Final = 5.0
"""A reader skips only if it has served this long without a client."""

SKIP_S_MAX: Final = 60.0
"""A load may never end, and clients may want the reader again."""

_LOAD_BYTES: Final = 24 * MIB
_LOAD_S: Final = 3.0
"""A load sends this much of the engine's log within this time. Thousands of small transactions a second send far less."""

_BUSY_RECORDS_PER_S: Final = 1000


class WriterRate:
    """Detects from the volume's LSN whether the writer is changing many pages."""

    def __init__(self) -> None:
        self.is_busy = False
        """True if the writer was busy between the last two observations."""
        self._last: tuple[float, Lsn] | None = None

    def observe(self, now_s: float, lsn: Lsn) -> None:
        before_s, before = self._last or (now_s, lsn)
        self.is_busy = lsn - before > _BUSY_RECORDS_PER_S * (now_s - before_s)
        self._last = now_s, lsn


class LoadSkipping:
    """Watches one run of a reader's engine."""

    def __init__(self, now_s: float, activity: Activity) -> None:
        self._used_s = now_s
        self._sessions = activity.sessions
        self._received = deque([(now_s, activity.received_bytes)])

    def should_skip(self, now_s: float, activity: Activity, *, writer_is_busy: bool) -> bool:
        """Return True if the reader should skip a load now. Call this about once a second.

        A load that has finished and is already replayed needs no skipping.
        """
        received = self._received
        received.append((now_s, activity.received_bytes))
        while now_s - received[0][0] > _LOAD_S:
            received.popleft()
        is_load = activity.received_bytes - received[0][1] >= _LOAD_BYTES
        more_follows = writer_is_busy or bool(activity.lag_bytes or activity.lag_s)
        return self.is_unused(now_s, activity) and is_load and more_follows

    def is_unused(self, now_s: float, activity: Activity) -> bool:
        """Record the clients in this activity, and return True if there has been none for UNUSED_S."""
        is_needed = activity.connections or activity.busy_with or activity.forbids_skipping
        if is_needed or activity.sessions != self._sessions:
            self._used_s, self._sessions = now_s, activity.sessions
        return now_s - self._used_s >= UNUSED_S
