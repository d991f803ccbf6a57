"""The instance's lease, as a file of 8 bytes that the watchdog reads.

    offset  size  field
    ------  ----  ---------------------------------------------------------
         0     8  end of the lease: seconds of CLOCK_BOOTTIME, little-endian double

The file is mapped into memory, so a renewal needs no system call. The watchdog never sees half a value, because a processor
writes 8 aligned bytes at once.
"""

import mmap
import struct
from pathlib import Path
from typing import Final

_FORMAT: Final = struct.Struct("<d")


class LeaseFile:
    """The memory-mapped file through which an instance passes its lease's expiry time to the watchdog."""

    def __init__(self, path: Path) -> None:
        """Open the file, or create one with an expired lease."""
        self.path = path
        with path.open("a+b") as file:
            file.truncate(_FORMAT.size)
            self._memory = mmap.mmap(file.fileno(), _FORMAT.size)

    @property
    def until_s(self) -> float:
        (until_s,) = _FORMAT.unpack(self._memory[:])
        return float(until_s)

    @until_s.setter
    def until_s(self, until_s: float) -> None:
        self._memory[:] = _FORMAT.pack(until_s)
