"""Decides how many ACUs an engine gets: it scales up at once, and down slowly. Pure."""

import math
from collections import deque
from typing import Final, NamedTuple

from cluster.capacity import ACU_STEP, BYTES_PER_ACU, CORES_PER_ACU

_FULL: Final = 0.8
"""An engine that uses more than this fraction of its capacity gets more."""
_THROTTLED: Final = 0.1
_HISTORY_S: Final = 30.0
"""Capacity does not fall below the highest demand within this time."""
_DOWN_EVERY_S: Final = 5.0
_DOWN_BY: Final = 0.1


class Demand(NamedTuple):
    """The resources that the engine has used since the last measurement."""

    cores: float
    throttled: float = 0.0
    """The fraction of the scheduler's periods in which the engine was throttled."""
    fixed_bytes: int = 0
    """Memory that the kernel cannot reclaim."""
    lacks_cache: bool = False
    """True if memory is at its limit, and evicted pages were read again."""

    @property
    def need(self) -> float:
        return max(self.cores / CORES_PER_ACU, self.fixed_bytes / BYTES_PER_ACU) / _FULL


class CapacityPolicy:
    """Computes an engine's capacity in ACUs from its recent demand."""

    def __init__(self) -> None:
        self.acus = self._least = self._most = ACU_STEP
        self._needs: deque[tuple[float, float]] = deque()
        """Recent measurements: the time, and the ACUs needed."""
        self._changed_s = -math.inf

    def set_range(self, least: float, most: float) -> None:
        self._least, self._most = max(least, ACU_STEP), max(most, ACU_STEP)
        self.acus = self._within(self.acus)

    def take(self, load: Demand, now_s: float) -> None:
        """Update `acus` with a measurement. Call this about once a second."""
        is_short = load.need > self.acus or load.throttled > _THROTTLED or load.lacks_cache
        # A throttled engine needs more than it uses.
        self._needs.append((now_s, max(load.need, self.acus + ACU_STEP) if is_short else load.need))
        while self._needs[0][0] <= now_s - _HISTORY_S:
            self._needs.popleft()
        wanted = self.acus
        if is_short:
            wanted = max(2 * self.acus, _rounded_up(load.need))
        elif now_s - self._changed_s >= _DOWN_EVERY_S:
            lower = self.acus - max(ACU_STEP, _DOWN_BY * self.acus // ACU_STEP * ACU_STEP)
            wanted = min(self.acus, max(lower, _rounded_up(max(need for _, need in self._needs))))
        if (wanted := self._within(wanted)) != self.acus:
            self.acus, self._changed_s = wanted, now_s

    def _within(self, acus: float) -> float:
        return min(max(acus, self._least), self._most)


def _rounded_up(acus: float) -> float:
    return math.ceil(acus / ACU_STEP) * ACU_STEP
