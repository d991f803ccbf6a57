"""Inspects and bypasses the kernel's page cache."""

import ctypes
import errno
import mmap
import os
from functools import partial
from io import FileIO
from typing import Final

from runtime.files.disk_threads import DiskThreads

_THREADS: Final = DiskThreads(2)
_LIBC: Final = ctypes.CDLL(None)


def is_cached(fd: int, offset: int, size: int) -> bool:
    """Return whether the page cache has all that the file has of this range. That starts no read."""
    start, end = offset - offset % mmap.PAGESIZE, min(offset + size, os.fstat(fd).st_size)
    if end <= start:
        return True
    pages = ctypes.create_string_buffer(-(-(end - start) // mmap.PAGESIZE))
    try:
        with mmap.mmap(fd, end - start, access=mmap.ACCESS_COPY, offset=start) as mapped:
            address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
            return not _LIBC.mincore(address, ctypes.c_size_t(end - start), pages) and 0 not in pages.raw
    except (OSError, ValueError):  # ValueError: the file has just become shorter
        return False


async def read_direct(fd: int, offset: int, size: int) -> bytes:
    """Read in a thread, with O_DIRECT where that is supported. `fd` may be closed meanwhile. Raises OSError."""
    try:
        file = FileIO(os.dup(fd))
    except OSError:  # a lack of descriptors must not look like a damaged file
        return os.pread(fd, size, offset)
    return await _THREADS.run(partial(_read_and_close, file, offset, size))


def _read_and_close(file: FileIO, offset: int, size: int) -> bytes:
    skip = offset % mmap.PAGESIZE
    with file, mmap.mmap(-1, skip + size + -(skip + size) % mmap.PAGESIZE, mmap.MAP_PRIVATE) as buffer:
        try:
            with FileIO(os.open(f"/proc/self/fd/{file.fileno()}", os.O_RDONLY | os.O_DIRECT)) as direct:
                count = os.preadv(direct.fileno(), [buffer], offset - skip)
        except OSError as error:
            if error.errno == errno.EIO:
                raise
            return os.pread(file.fileno(), size, offset)
        return buffer[skip : min(count, skip + size)]
