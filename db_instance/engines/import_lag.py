"""Measures an import's lag, from samples of the position of its source's log."""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final, Generic, TypeVar

from cluster.imports import ImportStatus

Position = TypeVar("Position")

_SAMPLES_MAX: Final = 3600


class ImportLag(Generic[Position]):
    """The positions of the source that have not arrived yet, and when each was first seen."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Position, float]] = deque()
        self._is_catching_up = True
        """Until the first sample arrives, the missing changes may have any age."""

    async def measure(
        self,
        status: ImportStatus,
        end: Position,
        now_s: float,
        has_arrived: Callable[[Position], Awaitable[bool]],
    ) -> ImportStatus:
        """Add the current end of the source's log, and return the status with the lag."""
        if len(self._waiting) == _SAMPLES_MAX:
            self._waiting = deque(list(self._waiting)[::2])
        if not self._waiting or self._waiting[-1][0] != end:
            self._waiting.append((end, now_s))
        while self._waiting and await has_arrived(self._waiting[0][0]):
            self._waiting.popleft()
            self._is_catching_up = False
        lag_s = now_s - self._waiting[0][1] if self._waiting else 0.0
        return status._replace(lag_s=lag_s, is_catching_up=self._is_catching_up)
