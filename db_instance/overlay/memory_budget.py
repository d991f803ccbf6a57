"""Decides how much of a reader's overlay stays in memory, to relieve a saturated disk. Pure."""

from math import inf
from typing import Final

from volume.limits import KIB
from volume.machine_memory import divide_memory

_SATURATED_S: Final = 15.0
"""A shorter burst is not worth the CPU time of frequent rebases."""

_HOLD_S: Final = 300.0
"""The disk may have room only because the overlay is in memory, so it stays there for this long."""

_GROWTH_SHARE: Final = 0.25
"""The rest is for the log, and for the pages that are written while two successive rebases wait for their checkpoints."""

_GROWTH_BYTES_PER_FILE: Final = 16 * KIB
"""A rebase examines each file, so a database with many of them rebases less often."""


class MemoryBudget:
    """The memory for one overlay. It is 0 while the disk has room."""

    def __init__(self, machine_bytes: int) -> None:
        self.size_bytes = 0
        self._bytes_max = divide_memory(machine_bytes).overlay_bytes
        self._saturated_since_s = inf
        self._until_s = -inf

    def observe(self, now_s: float, *, is_saturated: bool) -> None:
        self._saturated_since_s = min(now_s, self._saturated_since_s) if is_saturated else inf
        if now_s - self._saturated_since_s >= _SATURATED_S:
            self._until_s = now_s + _HOLD_S
        self.size_bytes = self._bytes_max if now_s < self._until_s else 0

    def growth_bytes_max(self, files: int) -> float:
        """Return the growth at which a rebase must begin for the overlay to stay in memory."""
        return (
            max(_GROWTH_SHARE * self.size_bytes, _GROWTH_BYTES_PER_FILE * files) if self.size_bytes else inf
        )
