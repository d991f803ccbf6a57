"""A program that syncs files and drops them from the kernel's page cache. Their paths are its input, each ended by a NUL.

The instance cannot do that itself, because it serves these files. FUSE's own invalidation would wait for locked pages,
and so could keep a killed instance from exiting.
"""

import os
import sys
from contextlib import suppress


def main() -> None:
    paths = sys.stdin.buffer.read().split(b"\0")[:-1]
    for _ in range(2):  # the kernel skips a page that a program is copying at that moment
        for path in paths:
            with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


if __name__ == "__main__":
    main()
