"""Finds the pages that InnoDB's redo log changes. Pure.

A record has no length, so only InnoDB itself can parse the log exactly. This module searches it for what looks like the
start of a record. The result may have pages too many or too few, and is good only as a hint.
"""

import re
from collections.abc import Collection
from typing import Final, NamedTuple

_BLOCK_BYTES: Final = 512
_BLOCK_HEADER_BYTES, _BLOCK_TRAILER_BYTES = 12, 4
HEADER_BYTES: Final = 4 * _BLOCK_BYTES
_START_LSN_AT: Final = 8
_CHECKPOINT_LSNS_AT: Final = (_BLOCK_BYTES + 8, 3 * _BLOCK_BYTES + 8)
_BLOCK_NUMBERS: Final = 1 << 30

_TYPES: Final = (11, 20, 24, 25, 67, 68, 69, 70)
"""The records that change a row or an undo log. Each continues with a tablespace, a page number, and a byte below 64."""

_ONLY_RECORD: Final = 0x80
"""This bit of the type is set in the only record of a mini-transaction."""

_TYPE: Final = b"[%s]" % re.escape(bytes([*_TYPES, *(each | _ONLY_RECORD for each in _TYPES)]))
_PAGE_NUMBER: Final = rb"[\x00-\x7f]|[\x80-\xbf].|[\xc0-\xdf]..|[\xe0-\xef]..."


class ReplayStart(NamedTuple):
    """The first block that recovery reads in one file of the log."""

    offset: int
    lsn: int
    is_checkpoint: bool
    """If false, recovery begins in an earlier file."""


def replay_start(header: bytes) -> ReplayStart:
    first = _number(header, _START_LSN_AT, 8)
    checkpoint = max(_number(header, at, 8) for at in _CHECKPOINT_LSNS_AT)
    skipped = max(0, checkpoint - first) // _BLOCK_BYTES * _BLOCK_BYTES
    return ReplayStart(HEADER_BYTES + skipped, first + skipped, checkpoint >= first)


def records_in(blocks: bytes, lsn: int) -> bytes:
    """Return the content of these blocks, which begin at `lsn`, up to the old content of a recycled file."""
    parts = []
    for block, at in enumerate(range(0, len(blocks), _BLOCK_BYTES), lsn // _BLOCK_BYTES):
        if _number(blocks, at, 4) % _BLOCK_NUMBERS != (block + 1) % _BLOCK_NUMBERS:
            break
        parts.append(blocks[at + _BLOCK_HEADER_BYTES : at + _BLOCK_BYTES - _BLOCK_TRAILER_BYTES])
    return b"".join(parts)


def changed_pages(records: bytes, tablespaces: Collection[int]) -> set[tuple[int, int]]:
    """Return the ID of the tablespace and the number of each page that these records seem to change."""
    by_bytes = {_compressed(each): each for each in tablespaces}
    if not by_bytes:
        return set()
    tablespace = b"|".join(map(re.escape, by_bytes))
    found = set(re.findall(rb"(?s)%s(%s)(%s)[\x00-\x3f]" % (_TYPE, tablespace, _PAGE_NUMBER), records))
    return {(by_bytes[space], int.from_bytes(page) % (1 << 7 * len(page))) for space, page in found}


def _number(data: bytes, at: int, size: int) -> int:
    return int.from_bytes(data[at : at + size])


def _compressed(number: int) -> bytes:
    """Encode a number as the log does. Those near 2³² are the IDs of undo tablespaces and of the data dictionary."""
    for size, prefix in ((1, 0), (2, 0x80), (3, 0xC0), (4, 0xE0)):
        if number < 1 << 7 * size:
            return (prefix << 8 * (size - 1) | number).to_bytes(size)
    for size, prefix, bits in ((2, 0xF8, 10), (3, 0xFC, 17), (4, 0xFE, 24)):
        if number >= (1 << 32) - (1 << bits):
            return (prefix << 8 * (size - 1) | number % (1 << bits)).to_bytes(size)
    return b"\xf0" + number.to_bytes(4)
