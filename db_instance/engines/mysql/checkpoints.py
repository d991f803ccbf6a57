"""Decides how much redo makes a sharp checkpoint worth its cost. Pure.

InnoDB keeps its checkpoint 2 MB behind the oldest dirty page. So while clients write, a sharp checkpoint flushes every
changed page again and again until another 2 MB are logged, and leaves that much to replay. The lighter the load, the
longer that takes. Without any load, it writes each dirty page once, and leaves nothing.
"""

from typing import Final

from volume.limits import KIB

_BUSY_BYTES_PER_S: Final = 256 * KIB
"""At this rate of redo, a sharp checkpoint takes 8 s."""

_IDLE_FACTOR, _BUSY_FACTOR, _LIGHT_FACTOR = 1, 4, 16
"""With the default capacity, these are megabytes of redo. Adaptive flushing normally keeps a light load below its own."""


class CheckpointThreshold:
    """Follows the rate of a writer's redo."""

    def __init__(self) -> None:
        self._last: tuple[float, int] | None = None

    def factor(self, now_s: float, lsn: int) -> int:
        """Record the end of the redo log. Return the factor for the threshold of `RecoveryTimeTarget`."""
        last, self._last = self._last, (now_s, lsn)
        if last is None:
            return _LIGHT_FACTOR
        last_s, last_lsn = last
        if lsn == last_lsn:
            return _IDLE_FACTOR
        return _BUSY_FACTOR if lsn - last_lsn >= (now_s - last_s) * _BUSY_BYTES_PER_S else _LIGHT_FACTOR
