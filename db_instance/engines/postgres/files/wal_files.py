"""PostgreSQL's WAL positions, the names and page headers of its segments, and its timeline history files. Pure."""

import re
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

PAGE_ADDRESS_OFFSET: Final = 8
"""Each page's header has the page's own WAL position here. A recycled segment still has its old positions."""

PAGE: Final = struct.Struct("=8xQI4x")
"""A page's header: its position, and the remaining bytes of a record that began on an earlier page."""
FIRST_PAGE: Final = struct.Struct("=8xQI16xI")
"""The header of a segment's first page also has the size of a page."""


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


def segment_name(start: WalPosition, segment_bytes: int) -> str:
    return f"{start.timeline:08X}{start.offset >> 32:08X}{(start.offset & 0xFFFFFFFF) // segment_bytes:08X}"


def is_recycled(name: bytes, size: int, head: bytes) -> bool:
    """Return True if this segment still begins with WAL of an earlier position. PostgreSQL writes segments from
    their start."""
    if len(head) < PAGE.size:
        return False
    address = PAGE.unpack_from(head)[0]
    return any(0 < address < start.offset for start in segments_in([name.decode("latin-1")], size))


def timeline_ends(history: str) -> dict[int, int]:
    """Return the ancestors in a timeline's history file, the oldest first, with the position at which each ends."""
    return {
        int(timeline): lsn_bytes(lsn)
        for timeline, lsn in re.findall(r"^(\d+)\s+(\S+)", history, re.MULTILINE)
    }


def is_replayed(record: WalPosition, end: WalPosition, history: str) -> bool:
    """Return True if the WAL that ends at `end` contains the record. `history` is the history file of the timeline
    of `end`."""
    return record.offset < {**timeline_ends(history), end.timeline: end.offset}.get(record.timeline, 0)
