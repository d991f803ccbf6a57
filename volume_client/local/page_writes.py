"""Writes pages into the file of the local cache. These functions block, so a thread calls them."""

import mmap
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from volume.limits import KIB, MIB, PAGE_SIZE_BYTES
from volume_client import native_pages

Piece = tuple[int, bytes]
"""An offset in the file of pages, and the pages from there on."""

_DIRECT_BYTES_MIN: Final = 128 * KIB
_DIRECT_BYTES_MAX: Final = 2 * MIB
"""The size of one write with O_DIRECT."""

_BACKLOG_BYTES: Final = 24 * MIB
"""If this much has waited for the disk, the kernel's page cache takes it, so that no pages are left out."""


def write_pieces(fd: int, direct_fd: int, pieces: Sequence[Piece]) -> None:
    """The pages of scans are written with O_DIRECT, which needs no memory in the kernel's page cache. Raises OSError."""
    small: list[Piece] = []
    large: list[Piece] = []
    for piece in pieces:
        at, size = piece[0], len(piece[1])
        is_large = _DIRECT_BYTES_MIN <= size <= _DIRECT_BYTES_MAX and not (at | size) % PAGE_SIZE_BYTES
        (large if is_large else small).append(piece)
    write_buffered(fd, small)
    if large and direct_fd >= 0 and sum(len(pages) for _, pages in large) < _BACKLOG_BYTES:
        with suppress(OSError):  # if the disk has failed, the buffered write says so
            _write_direct(direct_fd, large)
            return
    write_buffered(fd, large)


def write_buffered(fd: int, pieces: list[Piece]) -> None:
    """In Python, each piece takes the interpreter's lock from the event loop once."""
    if native_pages.native:
        native_pages.native.write_pieces(fd, pieces)
        return
    for at, pages in pieces:
        os.pwrite(fd, pages, at)


def _write_direct(fd: int, pieces: Sequence[Piece]) -> None:
    memory = mmap.mmap(-1, _DIRECT_BYTES_MAX, mmap.MAP_PRIVATE)  # O_DIRECT needs aligned memory
    with suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    for at, parts in _neighbours(pieces):
        memory.seek(0)
        size = sum(map(memory.write, parts))
        os.pwrite(fd, memoryview(memory)[:size], at)


def _neighbours(pieces: Sequence[Piece]) -> Iterator[tuple[int, list[bytes]]]:
    """Groups of pieces that one write can take, each with its offset."""
    start = end = 0
    parts: list[bytes] = []
    for at, pages in sorted(pieces, key=lambda piece: piece[0]):
        if parts and (at != end or end + len(pages) - start > _DIRECT_BYTES_MAX):
            yield start, parts
            parts = []
        start, end = start if parts else at, at + len(pages)
        parts.append(pages)
    yield start, parts
