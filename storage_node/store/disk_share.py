"""Limits background work to a share of a saturated disk's requests while clients are served.

Compaction, compression, repair, scrub and backup all give way here. No share is zero, so each of them finishes.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from runtime.clock import Clock
from runtime.files.disk import Disk, File
from volume.limits import KIB

REQUEST_BYTES: Final = 256 * KIB
"""Cloud disks count a larger transfer as several requests."""

BACKGROUND_SHARE: Final = 0.04
COPY_SHARE: Final = 0.1
"""For repair and backup, on which durability depends."""

_REQUESTS_PER_S_MIN: Final = 100.0
_QUIET_S: Final = 5.0
"""After this long without clients, background work may saturate the disk."""


class DiskShare:
    """The pace of one node's background work on its disk."""

    def __init__(self, disk: Disk, clock: Clock, served: Callable[[], int]) -> None:
        self.waited_s = 0.0
        self._disk = disk
        self._clock = clock
        self._served = served
        self._served_before, self._served_s = 0, -inf

    @property
    def is_contended(self) -> bool:
        """True if the disk is saturated, and clients are served."""
        return self._disk.use().is_saturated and self.serves_clients

    @property
    def serves_clients(self) -> bool:
        if (served := self._served()) != self._served_before:
            self._served_before, self._served_s = served, self._clock.monotonic()
        return self._clock.monotonic() - self._served_s < _QUIET_S

    async def give_way(self, size: int, share: float) -> float:
        """Sleep on a contended disk, after this many bytes of sequential I/O. Return for how long."""
        if not self.is_contended:
            return 0.0
        sleep_s = size / REQUEST_BYTES / (share * max(self._disk.use().requests_per_s, _REQUESTS_PER_S_MIN))
        self.waited_s += sleep_s
        await self._clock.sleep(sleep_s)
        return sleep_s

    async def read(self, file: File, offset: int, size: int, share: float) -> bytes:
        """Read from the disk itself, and give way. That neither blocks the event loop nor changes the page cache."""
        data = await file.read_direct(offset, size)
        await self.give_way(len(data), share)
        return data
