"""Reads PostgreSQL's WAL segments and timeline history files, as far as needed to say where the WAL ends. Pure.

`pg_waldump` could do this, but some distributions do not install it with the server.
"""

import re
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from volume.page import checksum, extend_checksum

PAGE_ADDRESS_OFFSET: Final = 8
"""Each page's header has the page's own WAL position here. A recycled segment still has its old positions."""

_PAGE: Final = struct.Struct("=8xQI4x")
"""A page's header: its position, and the remaining bytes of a record that began on an earlier page."""
_FIRST_PAGE: Final = struct.Struct("=8xQI16xI")
"""The header of a segment's first page also has the size of a page."""
_RECORD: Final = struct.Struct("=I4xQ4xI")
"""A record's header: its total size, the position of the previous record, and its CRC."""
_CRC_OFFSET: Final = 20


class WalPosition(NamedTuple):
    """A byte of the WAL on one timeline."""

    timeline: int
    offset: int

    def __str__(self) -> str:
        return f"{lsn_text(self.offset)} on timeline {self.timeline}"


def lsn_bytes(lsn: str) -> int:
    """Convert a WAL position from PostgreSQL's notation, as in 0/1A2B3C, to a number."""
    high, low = lsn.split("/")
    return int(high, 16) << 32 | int(low, 16)


def lsn_text(position: int) -> str:
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def segments_in(names: Iterable[str], segment_bytes: int) -> dict[WalPosition, str]:
    """Return the segments among these file names, by the position at which each one begins."""
    return {
        WalPosition(int(name[:8], 16), (int(name[8:16], 16) << 32) + int(name[16:], 16) * segment_bytes): name
        for name in names
        if re.fullmatch("[0-9A-F]{24}", name)
    }


def is_recycled(name: bytes, size: int, head: bytes) -> bool:
    """Return True if this segment still begins with WAL of an earlier position. PostgreSQL writes segments from
    their start."""
    if len(head) < _PAGE.size:
        return False
    address = _PAGE.unpack_from(head)[0]
    return any(0 < address < start.offset for start in segments_in([name.decode("latin-1")], size))


def last_record(segment: bytes, start: int) -> int | None:
    """Return the position of the last record that recovery can reach in the segment that begins at `start`.

    Only records that lie entirely in the segment count. The result is None if there is none.
    """
    if len(segment) < _FIRST_PAGE.size:
        return None
    address, continued, page_bytes = _FIRST_PAGE.unpack_from(segment)
    if address != start:
        return None
    pages = [segment[_FIRST_PAGE.size : page_bytes]]
    for at in range(page_bytes, len(segment) - page_bytes + 1, page_bytes):
        if _PAGE.unpack_from(segment, at)[0] != start + at:
            break
        pages.append(segment[at + _PAGE.size : at + page_bytes])
    records, at, last = b"".join(pages), _aligned(continued), None
    while at + _RECORD.size <= len(records):
        size, previous, crc = _RECORD.unpack_from(records, at)
        if not _RECORD.size <= size <= len(records) - at or last not in (None, previous):
            break
        body, header = records[at + _RECORD.size : at + size], records[at : at + _CRC_OFFSET]
        if extend_checksum(checksum(body), header) != crc:
            break
        page, within = divmod(at + _FIRST_PAGE.size - _PAGE.size, page_bytes - _PAGE.size)
        last = start + page * page_bytes + _PAGE.size + within
        at += _aligned(size)
    return last


def _aligned(size: int) -> int:
    return -(-size // 8) * 8


def is_replayed(record: WalPosition, end: WalPosition, history: str) -> bool:
    """Return True if the WAL that ends at `end` contains the record. `history` is the history file of the timeline
    of `end`."""
    ends = {
        int(timeline): lsn_bytes(lsn)
        for timeline, lsn in re.findall(r"^(\d+)\s+(\S+)", history, re.MULTILINE)
    }
    return record.offset < {**ends, end.timeline: end.offset}.get(record.timeline, 0)
