"""A program that syncs files and drops parts of them from the kernel's page cache. Its input is a marshalled `FileParts`.

The instance cannot do that itself, because it serves these files. FUSE's own invalidation would wait for locked pages,
and so could keep a killed instance from exiting.
"""

import ctypes
import marshal
import mmap
import os
import sys
from contextlib import suppress

FileParts = dict[bytes, list[tuple[int, int]]]
"""By path: the first byte and the end of each part."""

_FOLIO_BYTES_MAX = mmap.PAGESIZE**2 // 8
"""The kernel may cache aligned pieces of up to this size, and drops only whole ones."""


def _aligned(start: int, end: int, unit: int) -> tuple[int, int]:
    return start - start % unit, end + -end % unit


def _still_cached(libc: ctypes.CDLL, fd: int, parts: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the parts of which the kernel has a page, or all if it does not tell."""
    page = mmap.PAGESIZE
    size = ctypes.c_size_t(max(end for _, end in parts))
    address = ctypes.c_void_p(libc.mmap(None, size, mmap.PROT_READ, mmap.MAP_PRIVATE, fd, ctypes.c_long(0)))
    flags = ctypes.create_string_buffer(size.value // page)
    has_failed = libc.mincore(address, size, flags)  # also if mmap has failed
    libc.munmap(address, size)
    cached = flags.raw
    return [
        (start, end) for start, end in parts if has_failed or cached[start // page : end // page].strip(b"\0")
    ]


def main() -> None:
    files: FileParts = marshal.loads(sys.stdin.buffer.read())
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    # The last attempt is for a page that the kernel has skipped because a program was copying it.
    for unit in mmap.PAGESIZE, _FOLIO_BYTES_MAX, _FOLIO_BYTES_MAX:
        for path in filter(files.get, files):
            with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
                parts = sorted({_aligned(*part, unit) for part in files[path]})
                os.fsync(file.fileno())
                for start, end in parts:
                    os.posix_fadvise(file.fileno(), start, end - start, os.POSIX_FADV_DONTNEED)
                files[path] = _still_cached(libc, file.fileno(), parts)


if __name__ == "__main__":
    main()
