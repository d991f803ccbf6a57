"""The instance's lease, as a file of 8 bytes in memory that the watchdog reads.

    offset  size  field
    ------  ----  ---------------------------------------------------------
         0     8  end of the lease: seconds of CLOCK_BOOTTIME, little-endian double

The file is mapped into memory, so a renewal needs no system call. The watchdog never sees half a value, because a processor
writes 8 aligned bytes at once. On a disk, a renewal would wait whenever the kernel has written the page back.
"""

import mmap
import os
import struct
from typing import Final

from runtime.system import linux

_FORMAT: Final = struct.Struct("<d")


class LeaseFile:
    """The memory-mapped file through which an instance passes its lease's expiry time to the watchdog."""

    def __init__(self, fd: int = -1) -> None:
        """Use an inherited descriptor, or create a file with an expired lease."""
        self.fd: Final = fd if fd >= 0 else linux.memfd_create("lease")
        os.set_inheritable(self.fd, False)  # the engine must not extend its lease
        os.ftruncate(self.fd, _FORMAT.size)
        self._memory = mmap.mmap(self.fd, _FORMAT.size)

    def __del__(self) -> None:
        os.close(self.fd)

    @property
    def until_s(self) -> float:
        (until_s,) = _FORMAT.unpack(self._memory[:])
        return float(until_s)

    @until_s.setter
    def until_s(self, until_s: float) -> None:
        self._memory[:] = _FORMAT.pack(until_s)
