"""Callbacks that wait for a commit to become durable. Pure."""

import heapq
from collections.abc import Callable

from volume.ids import Lsn


class DurableWaits:
    """A priority queue of callbacks, ordered by the LSN that each one waits for."""

    def __init__(self) -> None:
        self._waiting: list[tuple[Lsn, int, Callable[[], None]]] = []
        self._count = 0
        """A sequence number, so that callbacks for the same LSN run in the order in which they were added."""

    def add(self, lsn: Lsn, call: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._waiting, (lsn, self._count, call))

    def on_vdl(self, vdl: Lsn) -> None:
        """Run the callbacks whose commits are now durable."""
        waiting = self._waiting
        while waiting and waiting[0][0] <= vdl:
            heapq.heappop(waiting)[2]()
