"""Decides when the local cache is bypassed, because its disk limits the database. Pure.

With the cache, all reads of an instance go to one disk, which two storage nodes also need. Without it, they can use the
disks and the memory of all machines.
"""

from collections.abc import Callable
from typing import Final

_SATURATED_S: Final = 30.0
"""The disk must be saturated for this long without a break. Cache fill stops at once, so it cannot be the cause."""

_PAGES_PER_S_MIN: Final = 50
_PAGES_PER_S_MAX: Final = 50_000
"""An instance that reads less, as during a bulk load, is not slowed by its cache. Storage would not deliver more."""

_QUIET_S_MIN: Final = 600.0
_QUIET_S_MAX: Final = 6 * 3600.0
"""The cache returns once the disk has had room for a while. The bypass itself may have made that room, so the time
doubles with each bypass that soon follows another."""


class BypassRule:
    """The decision for one instance's cache. It outlasts changes of the role."""

    sample_s = 2.0
    """The interval between calls of `sample`."""

    def __init__(self, is_saturated: Callable[[], bool]) -> None:
        self.is_saturated = False
        self.bypasses = False
        self._ask_disk = is_saturated
        self._since: tuple[float, int] | None = None
        """The time and the number of pages read when the current period of saturation began."""
        self._saturated_s = 0.0
        self._returned_s = -_QUIET_S_MAX
        self._quiet_s = _QUIET_S_MIN

    def sample(self, now_s: float, pages_read: int) -> None:
        """Update the decision. `pages_read` counts the cache's hits and misses."""
        self.is_saturated = self._ask_disk()
        if not self.is_saturated:
            self._since = None
            if self.bypasses and now_s - self._saturated_s >= self._quiet_s:
                self.bypasses, self._returned_s = False, now_s
            return
        self._saturated_s = now_s
        since_s, pages_before = self._since = self._since or (now_s, pages_read)
        if not self.bypasses and now_s - since_s >= _SATURATED_S:
            self._since = now_s, pages_read
            if _PAGES_PER_S_MIN <= (pages_read - pages_before) / (now_s - since_s) <= _PAGES_PER_S_MAX:
                self._begin(now_s)

    def _begin(self, now_s: float) -> None:
        self.bypasses = True
        is_repeated = now_s - self._returned_s < _QUIET_S_MAX
        self._quiet_s = min(2 * self._quiet_s, _QUIET_S_MAX) if is_repeated else _QUIET_S_MIN
