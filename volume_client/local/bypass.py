"""Decides when the local cache is bypassed, because its disk limits the database. Pure.

With the cache, all reads of an instance go to one disk, which two storage nodes also need. Without it, they can use the
disks and the memory of all machines. Cache fill stops as soon as the disk is saturated, so it cannot cause an overload.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from volume.disk_state import OVERLOAD_S, DiskState

_PAGES_PER_S_MIN: Final = 50
_PAGES_PER_S_MAX: Final = 50_000
"""An instance that reads less, as during a bulk load, is not slowed by its cache. Storage would not deliver more."""


class BypassRule:
    """The decision for one instance's cache. It outlasts changes of the role."""

    sample_s = 2.0
    """The interval between calls of `sample`."""

    def __init__(self, disk_state: Callable[[], DiskState], *, may_bypass: bool = True) -> None:
        """Without `may_bypass`, only the cache fill gives way."""
        self.is_saturated = False
        self.bypasses = False
        self._may_bypass = may_bypass
        self._disk_state = disk_state
        self._pages_read = deque[int](maxlen=round(OVERLOAD_S / self.sample_s))

    def sample(self, pages_read: int) -> None:
        """Update the decision. `pages_read` counts the cache's hits and misses."""
        self._pages_read.append(pages_read)
        state, pages_per_s = self._disk_state(), (pages_read - self._pages_read[0]) / OVERLOAD_S
        self.is_saturated = state.is_saturated
        if state is DiskState.CLEAR:
            self.bypasses = False
        elif state is DiskState.OVERLOADED and _PAGES_PER_S_MIN <= pages_per_s <= _PAGES_PER_S_MAX:
            self.bypasses = self._may_bypass
