"""Keeps an instance's usage counts monotonic, although each volume, read snapshot and engine run counts separately."""

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from cluster.usage import UsageCounts
from db_instance.engines.engine import Activity
from runtime.clock import Clock

_Read = Callable[[], tuple[int, int, int]]
"""Returns the pages read, the writes and the bytes of log."""

_IDLE_CORES: Final = 0.02
_IDLE_EVERY_S: Final = 10.0
"""How often an instance without clients and load measures its CPU time. That reads two files for each process."""


class UsageCounters:
    """Accumulates the UsageCounts of one instance's process."""

    def __init__(self, clock: Clock, cpu_s: Callable[[], float]) -> None:
        self.counts = UsageCounts(clock.now())
        """As of the last call of `take`."""
        self._clock = clock
        self._cpu_s = cpu_s
        self._started_s = clock.monotonic()
        self._closed = (0, 0, 0)
        """The totals of the volumes and read snapshots that are closed."""
        self._open: _Read | None = None
        self._engine: Callable[[], object] = lambda: None
        """A weak reference, because an engine refers to the caches of its role."""
        self._activity = Activity(0, 0)
        self._measured_s = 0.0
        self._is_idle = False

    @contextmanager
    def counting(self, read: _Read) -> Iterator[None]:
        """Count the traffic of a volume or a read snapshot while it is open."""
        self._open = read
        try:
            yield
        finally:
            self._closed, self._open = self.storage(), None

    def storage(self) -> tuple[int, int, int]:
        """Return the pages read, the writes and the bytes of log so far."""
        pages, writes, log_bytes = self._open() if self._open else (0, 0, 0)
        return self._closed[0] + pages, self._closed[1] + writes, self._closed[2] + log_bytes

    def take(self, engine: object, activity: Activity, *, follows: bool, acus: float = 0.0) -> None:
        """Update `counts`. An engine may keep statistics from its previous run, so its first `activity` is only the
        baseline."""
        before, old = self._activity if engine is self._engine() else activity, self.counts
        self._engine, self._activity = weakref.ref(engine), activity
        age_s = self._clock.monotonic() - self._started_s
        self.counts = UsageCounts(
            old.started_s,
            age_s,
            *self.storage(),
            old.region_bytes + (max(0, activity.received_bytes - before.received_bytes) if follows else 0),
            old.transactions + max(0, activity.transactions - before.transactions),
            self._measure_cpu_s(age_s),
            old.acu_s + acus * (age_s - old.age_s),
        )

    def _measure_cpu_s(self, age_s: float) -> float:
        before_s, passed_s = self.counts.cpu_s, age_s - self._measured_s
        if self._is_idle and not self._activity.connections and passed_s < _IDLE_EVERY_S:
            return before_s
        cpu_s = max(before_s, self._cpu_s())
        self._measured_s, self._is_idle = age_s, cpu_s - before_s < _IDLE_CORES * passed_s
        return cpu_s
