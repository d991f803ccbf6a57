"""Decides how much of a reader's overlay stays in memory, to relieve a saturated disk. Pure."""

from math import inf
from typing import Final

from volume.disk_state import DiskState
from volume.limits import KIB
from volume.machine_memory import divide_memory

_GROWTH_SHARE: Final = 0.25
"""The rest is for the log, and for the pages that are written while two successive rebases wait for their checkpoints."""

_GROWTH_BYTES_PER_FILE: Final = 16 * KIB
"""A rebase examines each file, so a database with many of them rebases less often."""


class MemoryBudget:
    """The memory for one overlay. It is 0 while the disk is clear."""

    def __init__(self, machine_bytes: int) -> None:
        self.size_bytes = 0
        self._bytes_max = divide_memory(machine_bytes).overlay_bytes

    def observe(self, state: DiskState) -> None:
        """A saturation that is no overload is not worth the CPU time of frequent rebases."""
        if state is DiskState.CLEAR:
            self.size_bytes = 0
        elif state is DiskState.OVERLOADED:
            self.size_bytes = self._bytes_max

    def growth_bytes_max(self, files: int) -> float:
        """Return the growth at which a rebase must begin for the overlay to stay in memory."""
        return (
            max(_GROWTH_SHARE * self.size_bytes, _GROWTH_BYTES_PER_FILE * files) if self.size_bytes else inf
        )
