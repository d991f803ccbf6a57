"""Decides what a disk that is down to its reserve means for writers.

An image takes its space before it frees that of its inputs, and the nodes of a disk write theirs at the same time. So
while compaction runs, writers only slow down. Tables stop growing if the space does not return.
"""

from enum import Enum, auto
from math import inf

from storage_node.compaction import constants
from volume.limits import RESERVE_BYTES


class ReserveState(Enum):
    """Whether the disk has less free space than its reserve, and why."""

    UNUSED = auto()
    COMPACTING = auto()
    """Writers are as slow as they get."""
    FULL = auto()
    """Tables cannot grow."""


class Reserve:
    """The state of one node's disk."""

    def __init__(self) -> None:
        self.state = ReserveState.UNUSED
        self._image_s = -inf
        self._log_bytes = 0
        """The node's count when the reserve was last unused."""

    def on_image_written(self, now_s: float) -> None:
        self._image_s = now_s

    def update(self, now_s: float, free_bytes: int, log_bytes: int) -> None:
        """`log_bytes` counts all log that the node has appended."""
        may_return = (
            now_s < self._image_s + constants.COMPACTING_S
            and log_bytes < self._log_bytes + constants.RESERVE_LOG_BYTES_MAX
        )
        if free_bytes >= RESERVE_BYTES:
            self.state, self._log_bytes = ReserveState.UNUSED, log_bytes
        elif self.state is not ReserveState.FULL:
            self.state = ReserveState.COMPACTING if may_return else ReserveState.FULL
