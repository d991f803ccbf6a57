"""Writes pages into the file of the local cache. These functions block, so they run in a thread."""

import mmap
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from volume.limits import KIB, MIB, PAGE_SIZE_BYTES
from volume_client import native_pages

Piece = tuple[int, bytes]
"""An offset in the page file, and the pages to write there."""

_DIRECT_BYTES_MIN: Final = 128 * KIB
_DIRECT_BYTES_MAX: Final = 2 * MIB
"""The minimum and maximum size of one write with O_DIRECT."""

_BACKLOG_BYTES: Final = 24 * MIB
"""A backlog of this size is written through the kernel's page cache, so that no pages are dropped."""


def write_pieces(fd: int, direct_fd: int, pieces: Sequence[Piece]) -> None:
    """Write the pieces. Large ones, from scans, use O_DIRECT, which spares the kernel's page cache. Raises OSError."""
    small: list[Piece] = []
    large: list[Piece] = []
    for piece in pieces:
        at, size = piece[0], len(piece[1])
        is_large = _DIRECT_BYTES_MIN <= size <= _DIRECT_BYTES_MAX and not (at | size) % PAGE_SIZE_BYTES
        (large if is_large else small).append(piece)
    write_buffered(fd, small)
    if large and direct_fd >= 0 and sum(len(pages) for _, pages in large) < _BACKLOG_BYTES:
        with suppress(OSError):  # if the disk has failed, the buffered write reports it
            _write_direct(direct_fd, large)
            return
    write_buffered(fd, large)


def write_buffered(fd: int, pieces: list[Piece]) -> None:
    """Write through the page cache. The Python fallback takes the GIL from the event loop once for each piece."""
    if native_pages.native:
        native_pages.native.write_pieces(fd, pieces)
        return
    for at, pages in pieces:
        os.pwrite(fd, pages, at)


def _write_direct(fd: int, pieces: Sequence[Piece]) -> None:
    memory = mmap.mmap(-1, _DIRECT_BYTES_MAX, mmap.MAP_PRIVATE)  # O_DIRECT needs aligned memory
    with suppress(OSError):
        memory.madvise(mmap.MADV_HUGEPAGE)
    for at, parts in _coalesced(pieces):
        memory.seek(0)
        size = sum(map(memory.write, parts))
        os.pwrite(fd, memoryview(memory)[:size], at)


def _coalesced(pieces: Sequence[Piece]) -> Iterator[tuple[int, list[bytes]]]:
    """Coalesce adjacent pieces into groups that fit one write, and yield each with its offset."""
    start = end = 0
    parts: list[bytes] = []
    for at, pages in sorted(pieces, key=lambda piece: piece[0]):
        if parts and (at != end or end + len(pages) - start > _DIRECT_BYTES_MAX):
            yield start, parts
            parts = []
        start, end = start if parts else at, at + len(pages)
        parts.append(pages)
    yield start, parts
