"""The recent metric samples of each instance, in memory. proto/meter.proto explains the fields."""

from array import array
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

STEP_S: Final = 5
_FINE_MAX: Final = 15 * 60 // STEP_S
_MINUTES_MAX: Final = 24 * 60
_SERIES_MAX: Final = 200
"""About 65 MB when all series are full. The least recently updated one is evicted."""


class Sample(NamedTuple):
    """One sample of an instance's metrics."""

    time_s: float
    seconds: float
    is_writer: float
    uptime_s: float = 0.0
    used_bytes: float = 0.0
    is_secondary: float = 0.0
    connections: float = 0.0
    lag_ms: float = 0.0
    cpu_percent: float = 0.0
    acus: float = 0.0
    max_acus: float = 0.0
    load_acus: float = 0.0
    db_load: float = 0.0
    db_load_cpu: float = 0.0
    db_load_waiting: float = 0.0
    region_lag_ms: float = 0.0
    transactions: float = 0.0
    reads: float = 0.0
    writes: float = 0.0
    log_bytes: float = 0.0
    region_bytes: float = 0.0


_MEANS: Final = Sample._fields.index("connections")
_COUNTS: Final = Sample._fields.index("transactions")


class SeriesName(NamedTuple):
    """The key of an instance's time series."""

    cluster: str
    instance: str
    engine: str


_Rows = deque[Sequence[float]]


class MeterHistory:
    """The time series of all instances, at resolutions of five seconds and one minute."""

    def __init__(self) -> None:
        self._series: dict[SeriesName, tuple[_Rows, _Rows]] = {}

    def add(self, name: SeriesName, sample: Sample) -> None:
        known = self._series.pop(name, None)
        fine, minutes = known or (deque(maxlen=_FINE_MAX), deque(maxlen=_MINUTES_MAX))
        self._series[name] = fine, minutes
        _add(fine, sample, STEP_S)
        _add(minutes, sample, 60)
        if len(self._series) > _SERIES_MAX:
            del self._series[next(iter(self._series))]

    def rows(self, *, fine: bool) -> Iterator[tuple[SeriesName, _Rows]]:
        return ((name, both[0 if fine else 1]) for name, both in self._series.items())


def _add(rows: _Rows, sample: Sample, step_s: int) -> None:
    row = array("d", sample)
    row[0] -= row[0] % step_s
    if rows and rows[-1][0] >= row[0]:
        before = rows.pop()
        row[0], row[1] = before[0], before[1] + sample.seconds
        for at in range(_MEANS, _COUNTS):
            row[at] = (before[at] * before[1] + row[at] * sample.seconds) / row[1]
        for at in range(_COUNTS, len(row)):
            row[at] += before[at]
    rows.append(row)
