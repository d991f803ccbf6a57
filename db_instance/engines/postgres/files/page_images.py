"""Decodes the page images in PostgreSQL's WAL (xlogrecord.h), with each choice of `wal_compression`. Pure.

A record has an image in place of its change during a base backup, and with `full_page_writes`.
"""

import struct
from typing import Final, NamedTuple

import lz4.block
import zstandard

HAS_HOLE: Final = 0x01
_PGLZ, _LZ4, _ZSTD = 0x04, 0x08, 0x10
IS_COMPRESSED: Final = _PGLZ | _LZ4 | _ZSTD

BLOCK_BYTES: Final = 8192

_POINTERS_AT: Final = 24
_POINTER: Final = struct.Struct("=I")
_ROW_HEADER_SIZE_AT: Final = 22


class PageImage(NamedTuple):
    """A page without its free space, which begins at `hole`."""

    stored: bytes
    hole: int
    flags: int

    def page(self) -> bytes:
        data = self.stored
        if self.flags & _PGLZ:
            data = _from_pglz(data)
        elif self.flags & _LZ4:
            data = lz4.block.decompress(data, uncompressed_size=BLOCK_BYTES)
        elif self.flags & _ZSTD:
            data = zstandard.decompress(data, BLOCK_BYTES)
        return data[: self.hole] + bytes(BLOCK_BYTES - len(data)) + data[self.hole :]


def row_in(page: bytes, pointer: int) -> bytes:
    """Return the columns of a table's row. Line pointers count from 1."""
    (found,) = _POINTER.unpack_from(page, _POINTERS_AT + _POINTER.size * (pointer - 1))
    row = page[found & 0x7FFF :][: found >> 17]
    return row[row[_ROW_HEADER_SIZE_AT] :]


def _from_pglz(packed: bytes) -> bytes:
    """Each bit of a control byte says whether the next item is a literal byte or a match (pg_lzcompress.c)."""
    result, at, control = bytearray(), 0, 1
    while at < len(packed):
        if control == 1:
            control, at = packed[at] | 0x100, at + 1
            continue
        if control & 1:
            size, distance = (packed[at] & 0x0F) + 3, (packed[at] & 0xF0) << 4 | packed[at + 1]
            size, at = (size + packed[at + 2], at + 3) if size == 18 else (size, at + 2)
            result += (result[-distance:][:size] * (size // distance + 1))[:size]
        else:
            result.append(packed[at])
            at += 1
        control >>= 1
    return bytes(result)
