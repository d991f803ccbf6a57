"""The states of a disk, and all timers between them. Each reaction to a saturated disk follows these states. Pure.

    CLEAR ──> SATURATED ──> OVERLOADED
      ^         │   ^           │
      │         v   │           │
      └─────── RELIEVED <───────┘

A reaction that may itself end the saturation lasts until the disk is CLEAR.
"""

from enum import Enum, auto
from math import inf
from typing import Final

_PAUSE_S: Final = 10.0
"""A shorter pause does not end a saturation, so that work which has given way does not return at once."""

OVERLOAD_S: Final = 30.0

_RELIEF_S_MIN: Final = 600.0
_RELIEF_S_MAX: Final = 6 * 3600.0
"""A disk is relieved for this long. The time doubles whenever an overload soon follows its end."""

assert _PAUSE_S < OVERLOAD_S < _RELIEF_S_MIN < _RELIEF_S_MAX


class DiskState(Enum):
    """Whether requests queue at a disk, and for how long they have or have not."""

    CLEAR = auto()
    SATURATED = auto()
    OVERLOADED = auto()
    """Saturated for OVERLOAD_S without a break."""
    RELIEVED = auto()
    """No longer saturated, but perhaps only because of the reactions."""

    @property
    def is_saturated(self) -> bool:
        return self in (DiskState.SATURATED, DiskState.OVERLOADED)


class Saturation:
    """The state of one disk."""

    def __init__(self) -> None:
        self.state = DiskState.CLEAR
        self._began_s = self._queued_s = self._cleared_s = -inf
        self._relief_s = _RELIEF_S_MIN

    def observe(self, now_s: float, *, has_queue: bool) -> DiskState:
        if has_queue:
            self._queued_s = now_s
        if now_s - self._queued_s < _PAUSE_S:
            self._on_saturated(now_s)
        elif now_s - self._queued_s < self._relief_s:
            self.state = DiskState.RELIEVED
        elif self.state is not DiskState.CLEAR:
            self.state, self._cleared_s = DiskState.CLEAR, now_s
        elif now_s - self._cleared_s >= _RELIEF_S_MIN:
            self._relief_s = _RELIEF_S_MIN
        return self.state

    def _on_saturated(self, now_s: float) -> None:
        if not self.state.is_saturated:
            self.state, self._began_s = DiskState.SATURATED, now_s
        elif now_s - self._began_s >= OVERLOAD_S:
            if now_s - self._cleared_s < _RELIEF_S_MIN:
                self._relief_s = min(2 * self._relief_s, _RELIEF_S_MAX)
            self.state, self._cleared_s = DiskState.OVERLOADED, -inf
