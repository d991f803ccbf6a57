"""Reads the records of PostgreSQL's WAL (xlogrecord.h): their parts, where they end, and which blocks they change. Pure.

`pg_waldump` could do this, but some distributions do not install it with the server.
"""

import struct
from collections.abc import Container, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from db_instance.engines.postgres.files.wal_files import FIRST_PAGE, PAGE
from volume.page import checksum, extend_checksum

_RECORD: Final = struct.Struct("=I4xQ4xI")
"""A record's header: its total size, the position of the previous record, and its CRC."""
_CRC_OFFSET: Final = 20
SIZE: Final = struct.Struct("=I")

_BLOCK_HEADER: Final = struct.Struct("=BBH")
"""The header of a block reference: its id, its fork and flags, and the size of its data (xlogrecord.h)."""
_IMAGE_HEADER: Final = struct.Struct("=H2xB")
"""The header of a full-page image: its size and flags."""
_BLOCK_ID_MAX: Final = 32
_FORK, _HAS_IMAGE, _WILL_INIT, _SAME_RELATION = 0x0F, 0x10, 0x40, 0x80
_HAS_HOLE, _IS_COMPRESSED = 0x01, 0x1C
_RELATION_BYTES: Final = 12
_BLOCK: Final = struct.Struct("=IIIIB")
"""A block: its tablespace, database, relation, number and fork."""
_FORK_BYTES: Final = [bytes([fork]) for fork in range(_FORK + 1)]

DEFAULT_TABLESPACE, GLOBAL_TABLESPACE = 1663, 1664
INIT_FORK: Final = 3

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


class Block(NamedTuple):
    """A block of a relation's fork."""

    tablespace: int
    database: int
    relation: int
    number: int
    fork: int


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
            is_linked = self._kinds is not None or self._previous in (0, _RECORD.unpack_from(record)[1])
            if not (is_linked and _is_valid(record)):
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
        size_at, size_min = SIZE.unpack_from, _RECORD.size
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
    at, blocks_bytes, relation, blocks = _RECORD.size, 0, (0, 0, 0), []
    while at + blocks_bytes < len(record):
        if (id := record[at]) in _OTHER_HEADER_BYTES:
            at += _OTHER_HEADER_BYTES[id]
            continue
        if id > _BLOCK_ID_MAX:
            at += 2 if id == _SHORT_DATA else 5
            break
        _, flags, data_bytes = _BLOCK_HEADER.unpack_from(record, at)
        at, image_flags = at + _BLOCK_HEADER.size, 0
        if flags & _HAS_IMAGE:
            image_bytes, image_flags = _IMAGE_HEADER.unpack_from(record, at)
            at += 7 if image_flags & _HAS_HOLE and image_flags & _IS_COMPRESSED else 5
            blocks_bytes += image_bytes
        if not flags & _SAME_RELATION:
            relation, at = RELATION.unpack_from(record, at), at + RELATION.size
        block, at = Block(*relation, SIZE.unpack_from(record, at)[0], flags & _FORK), at + SIZE.size
        is_read = not (flags & _WILL_INIT or image_flags & _APPLIES_IMAGE)
        blocks.append((block, is_read, blocks_bytes, blocks_bytes := blocks_bytes + data_bytes))
    references = [
        Reference(block, is_read, record[at + first : at + end]) for block, is_read, first, end in blocks
    ]
    return references, record[at + blocks_bytes :]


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
    while at + _RECORD.size <= len(records):
        size, previous, _ = _RECORD.unpack_from(records, at)
        if not _RECORD.size <= size <= len(records) - at or last not in (None, previous):
            break
        if not _is_valid(records[at : at + size]):
            break
        page, within = divmod(at + FIRST_PAGE.size - PAGE.size, page_bytes - PAGE.size)
        last = start + page * page_bytes + PAGE.size + within
        at += aligned(size)
    return last


def _is_valid(record: bytes) -> bool:
    crc: int = _RECORD.unpack_from(record)[2]
    return extend_checksum(checksum(record[_RECORD.size :]), record[:_CRC_OFFSET]) == crc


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
        size_at, header_at, note = SIZE.unpack_from, _BLOCK_HEADER.unpack_from, self._is_read.setdefault
        relation, header_bytes = bytes(_RELATION_BYTES), _RECORD.size
        while (size := size_at(records, next_record)[0]) >= header_bytes:
            at, headers_end = next_record + header_bytes, next_record + size
            next_record += size + 7 & -8
            while at < headers_end:
                id, flags, data_bytes = header_at(records, at)
                if id > _BLOCK_ID_MAX:
                    break
                at, headers_end = at + 4, headers_end - data_bytes
                if flags & _HAS_IMAGE:
                    image_bytes, image_flags = _IMAGE_HEADER.unpack_from(records, at)
                    at += 7 if image_flags & _HAS_HOLE and image_flags & _IS_COMPRESSED else 5
                    headers_end -= image_bytes
                if not flags & _SAME_RELATION:
                    relation, at = records[at : at + _RELATION_BYTES], at + _RELATION_BYTES
                size_at(records, at)  # raises if the block number is cut off
                block = relation + records[at : (at := at + 4)] + _FORK_BYTES[flags & _FORK]
                note(block, not flags & (_HAS_IMAGE | _WILL_INIT))


def aligned(size: int) -> int:
    return -(-size // 8) * 8
