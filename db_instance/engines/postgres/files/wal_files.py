"""Reads PostgreSQL's WAL segments and timeline history files: where the WAL ends, and which blocks it changes. Pure.

`pg_waldump` could do this, but some distributions do not install it with the server.
"""

import re
import struct
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from volume.page import checksum, extend_checksum

PAGE_ADDRESS_OFFSET: Final = 8
"""Each page's header has the page's own WAL position here. A recycled segment still has its old positions."""

PAGE: Final = struct.Struct("=8xQI4x")
"""A page's header: its position, and the remaining bytes of a record that began on an earlier page."""
FIRST_PAGE: Final = struct.Struct("=8xQI16xI")
"""The header of a segment's first page also has the size of a page."""
RECORD: Final = struct.Struct("=I4xQ4xI")
"""A record's header: its total size, the position of the previous record, and its CRC."""
_CRC_OFFSET: Final = 20
SIZE: Final = struct.Struct("=I")

BLOCK_HEADER: Final = struct.Struct("=BBH")
"""The header of a block reference: its id, its fork and flags, and the size of its data (xlogrecord.h)."""
IMAGE_HEADER: Final = struct.Struct("=H2xB")
"""The header of a full-page image: its size and flags."""
BLOCK_ID_MAX: Final = 32
FORK, HAS_IMAGE, WILL_INIT, SAME_RELATION = 0x0F, 0x10, 0x40, 0x80
HAS_HOLE, IS_COMPRESSED = 0x01, 0x1C
_RELATION_BYTES: Final = 12
_BLOCK: Final = struct.Struct("=IIIIB")
"""A block: its tablespace, database, relation, number and fork."""
_FORK_BYTES: Final = [bytes([fork]) for fork in range(FORK + 1)]

DEFAULT_TABLESPACE, GLOBAL_TABLESPACE = 1663, 1664
INIT_FORK: Final = 3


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


class _Records(NamedTuple):
    """The content of a segment's written pages, without their headers."""

    data: bytes
    first: int
    """Where the first record begins that does not continue from the previous segment."""
    page_bytes: int


def _records_in(segment: bytes, start: int) -> _Records:
    if len(segment) < FIRST_PAGE.size or FIRST_PAGE.unpack_from(segment)[0] != start:
        return _Records(b"", 0, 0)
    _, continued, page_bytes = FIRST_PAGE.unpack_from(segment)
    pages = [segment[FIRST_PAGE.size : page_bytes]]
    for at in range(page_bytes, len(segment) - page_bytes + 1, page_bytes):
        if PAGE.unpack_from(segment, at)[0] != start + at:
            break
        pages.append(segment[at + PAGE.size : at + page_bytes])
    return _Records(b"".join(pages), aligned(continued), page_bytes)


def last_record(segment: bytes, start: int) -> int | None:
    """Return the position of the last record that recovery can reach in the segment that begins at `start`.

    Only records that lie entirely in the segment count. The result is None if there is none.
    """
    (records, at, page_bytes), last = _records_in(segment, start), None
    while at + RECORD.size <= len(records):
        size, previous, _ = RECORD.unpack_from(records, at)
        if not RECORD.size <= size <= len(records) - at or last not in (None, previous):
            break
        if not is_valid(records[at : at + size]):
            break
        page, within = divmod(at + FIRST_PAGE.size - PAGE.size, page_bytes - PAGE.size)
        last = start + page * page_bytes + PAGE.size + within
        at += aligned(size)
    return last


def is_valid(record: bytes) -> bool:
    crc: int = RECORD.unpack_from(record)[2]
    return extend_checksum(checksum(record[RECORD.size :]), record[:_CRC_OFFSET]) == crc


class Block(NamedTuple):
    """A block of a relation's fork."""

    tablespace: int
    database: int
    relation: int
    number: int
    fork: int


class BlockReferences:
    """Finds the blocks that a replay reads, in consecutive segments."""

    def __init__(self, redo: int) -> None:
        """`redo` is the position at which the replay begins."""
        self._redo = redo
        self._is_read: dict[bytes, bool] = {}
        """The encoded blocks in the order of their first reference. False if that one replaces the whole block."""

    def scan(self, segment: bytes, start: int) -> list[Block]:
        """Return the blocks that the replay of this segment reads, and that no earlier segment refers to.

        The result is only a hint: checksums are not verified, and a record that spans two segments may be missed.
        """
        (records, at, page_bytes), known = _records_in(segment, start), len(self._is_read)
        if records and self._redo > start:
            page, within = divmod(self._redo - start, page_bytes)
            at = max(at, page * (page_bytes - PAGE.size) + within - FIRST_PAGE.size)
        with suppress(struct.error):  # the last record is incomplete
            self._scan_records(records, at)
        new = islice(self._is_read.items(), known, None)
        return [Block._make(_BLOCK.unpack(block)) for block, is_read in new if is_read]

    def _scan_records(self, records: bytes, next_record: int) -> None:
        # Clients wait for this loop, so it calls no Python function.
        size_at, header_at, note = SIZE.unpack_from, BLOCK_HEADER.unpack_from, self._is_read.setdefault
        relation, header_bytes = bytes(_RELATION_BYTES), RECORD.size
        while (size := size_at(records, next_record)[0]) >= header_bytes:
            at, headers_end = next_record + header_bytes, next_record + size
            next_record += size + 7 & -8
            while at < headers_end:
                id, flags, data_bytes = header_at(records, at)
                if id > BLOCK_ID_MAX:
                    break
                at, headers_end = at + 4, headers_end - data_bytes
                if flags & HAS_IMAGE:
                    image_bytes, image_flags = IMAGE_HEADER.unpack_from(records, at)
                    at += 7 if image_flags & HAS_HOLE and image_flags & IS_COMPRESSED else 5
                    headers_end -= image_bytes
                if not flags & SAME_RELATION:
                    relation, at = records[at : at + _RELATION_BYTES], at + _RELATION_BYTES
                size_at(records, at)  # raises if the block number is cut off
                block = relation + records[at : (at := at + 4)] + _FORK_BYTES[flags & FORK]
                note(block, not flags & (HAS_IMAGE | WILL_INIT))


def aligned(size: int) -> int:
    return -(-size // 8) * 8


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
