"""Reads the records of PostgreSQL's WAL as far as recovery does, and decodes their parts (xlogrecord.h). Pure."""

import struct
from collections.abc import Container, Iterator
from typing import Final, NamedTuple

from db_instance.engines.postgres.files.wal_files import (
    BLOCK_HEADER,
    BLOCK_ID_MAX,
    FIRST_PAGE,
    FORK,
    HAS_HOLE,
    HAS_IMAGE,
    IMAGE_HEADER,
    IS_COMPRESSED,
    PAGE,
    RECORD,
    SAME_RELATION,
    SIZE,
    WILL_INIT,
    Block,
    aligned,
    is_valid,
)

_PAGE_FLAGS: Final = struct.Struct("=2xH")
_OVERWRITES_RECORD: Final = 0x08
"""The page replaces the rest of a record that a crash has cut off."""

_INFO, _MANAGER = 16, 17
"""Offsets in a record's header."""
_SWITCH: Final = 0x0040

RELATION: Final = struct.Struct("=III")
_OTHER_HEADER_BYTES: Final = {252: 5, 253: 3}
"""The headers of a top-level transaction ID and of a replication origin, by their ids."""
_SHORT_DATA: Final = 255
_APPLIES_IMAGE: Final = 0x02


class Reference(NamedTuple):
    """A block that a record changes."""

    block: Block
    is_read: bool
    """False if replay replaces the whole block."""
    data: bytes


class Record(NamedTuple):
    """A decoded record."""

    position: int
    kind: int
    """The resource manager in the high byte, and its type of record in the low one."""
    references: list[Reference]
    data: bytes


class RecordReader:
    """Reads consecutive segments from the record at `position` on, and stops at the first invalid record.

    With `kinds`, it skips all other records without checking them. That is several times faster, but it may then
    pass the point where recovery stops.
    """

    def __init__(self, position: int, kinds: Container[int] | None = None) -> None:
        self.position = position
        """Where the next read continues. The WAL has ended unless that is the start of the next segment."""
        self._kinds = kinds
        self._previous = self._begun_at = 0
        self._begun = bytearray()
        """The part of a record that continues on the next page."""

    def records(self, segment: bytes, start: int) -> Iterator[Record]:
        """Yield the records that end in the segment that begins at `start`."""
        for position, record in self._split(segment, start):
            is_linked = self._kinds is not None or self._previous in (0, RECORD.unpack_from(record)[1])
            if not (is_linked and is_valid(record)):
                return
            self._previous, kind = position, record[_MANAGER] << 8 | record[_INFO] & 0xF0
            if kind == _SWITCH:
                self.position = start + len(segment)
                return
            if self._kinds is None or kind in self._kinds:
                yield Record(position, kind, *_parts(record))

    def _split(self, segment: bytes, start: int) -> Iterator[tuple[int, bytes]]:
        if len(segment) < FIRST_PAGE.size or FIRST_PAGE.unpack_from(segment)[0] != start:
            return
        page_bytes, begun, kinds = FIRST_PAGE.unpack_from(segment)[2], self._begun, self._kinds
        size_at, size_min = SIZE.unpack_from, RECORD.size
        for page in range(
            (self.position - start) // page_bytes * page_bytes, len(segment) - page_bytes + 1, page_bytes
        ):
            address, continued = PAGE.unpack_from(segment, page)
            at, end = (
                max(page + (PAGE if page else FIRST_PAGE).size, self.position - start),
                page + page_bytes,
            )
            if _PAGE_FLAGS.unpack_from(segment, page)[0] & _OVERWRITES_RECORD:
                begun.clear()
            missing = size_at(begun)[0] - len(begun) if begun else 0
            if address != start + page or (self.position == address and continued != missing):
                return
            if missing:
                begun += segment[at : min(at + missing, end)]
                if (at := at + aligned(missing)) <= end:
                    record = bytes(begun)
                    begun.clear()
                    yield self._begun_at, record
            while at < end:  # clients wait for this loop, so it calls no Python function
                if (size := size_at(segment, at)[0]) < size_min:
                    return
                if at + size > end:
                    self._begun_at = start + at
                    begun += segment[at:end]
                    break
                kind = segment[at + _MANAGER] << 8 | segment[at + _INFO] & 0xF0
                if kinds is None or kind in kinds or kind == _SWITCH:
                    yield start + at, segment[at : at + size]
                at += size + 7 & -8
            self.position = start + end


def _parts(record: bytes) -> tuple[list[Reference], bytes]:
    """Return a record's blocks and its main data. All headers precede all data."""
    at, blocks_bytes, relation, blocks = RECORD.size, 0, (0, 0, 0), []
    while at + blocks_bytes < len(record):
        if (id := record[at]) in _OTHER_HEADER_BYTES:
            at += _OTHER_HEADER_BYTES[id]
            continue
        if id > BLOCK_ID_MAX:
            at += 2 if id == _SHORT_DATA else 5
            break
        _, flags, data_bytes = BLOCK_HEADER.unpack_from(record, at)
        at, image_flags = at + BLOCK_HEADER.size, 0
        if flags & HAS_IMAGE:
            image_bytes, image_flags = IMAGE_HEADER.unpack_from(record, at)
            at += 7 if image_flags & HAS_HOLE and image_flags & IS_COMPRESSED else 5
            blocks_bytes += image_bytes
        if not flags & SAME_RELATION:
            relation, at = RELATION.unpack_from(record, at), at + RELATION.size
        block, at = Block(*relation, SIZE.unpack_from(record, at)[0], flags & FORK), at + SIZE.size
        is_read = not (flags & WILL_INIT or image_flags & _APPLIES_IMAGE)
        blocks.append((block, is_read, blocks_bytes, blocks_bytes := blocks_bytes + data_bytes))
    references = [
        Reference(block, is_read, record[at + first : at + end]) for block, is_read, first, end in blocks
    ]
    return references, record[at + blocks_bytes :]
