"""Reads the records of PostgreSQL's WAL (xlogrecord.h): their parts, where they end, and which blocks they change. Pure.

`pg_waldump` could do this, but some distributions do not install it with the server.
"""

import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from db_instance.engines.postgres.files.page_images import HAS_HOLE, IS_COMPRESSED, PageImage
from db_instance.engines.postgres.files.wal_files import FIRST_PAGE, PAGE
from native import core, has
from volume.limits import MIB
from volume.page import checksum, extend_checksum

_RECORD: Final = struct.Struct("=I4xQ4xI")
"""A record's header: its total size, the position of the previous record, and its CRC."""
_CRC_OFFSET: Final = 20
SIZE: Final = struct.Struct("=I")

_BLOCK_HEADER: Final = struct.Struct("=BBH")
"""The header of a block reference: its id, its fork and flags, and the size of its data (xlogrecord.h)."""
_IMAGE_HEADER: Final = struct.Struct("=HHB")
"""The header of a full-page image: its size, the start of its hole, and its flags."""
_BLOCK_ID_MAX: Final = 32
_FORK, _HAS_IMAGE, _WILL_INIT, _SAME_RELATION = 0x0F, 0x10, 0x40, 0x80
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

_TABLE_BYTES: Final = 1 << 16
_SEEN_BYTES: Final = 5 * MIB
"""Room for the changes of 2 GiB of blocks."""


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
    """Usually empty if there is an image, which has the change."""
    image: PageImage | None = None


class Record(NamedTuple):
    """A decoded record."""

    position: int
    kind: int
    """The resource manager in the high byte, and its type of record in the low one."""
    references: list[Reference]
    data: bytes


class RecordFilter:
    """Selects the records of some kinds, and those that change a block of some owners: databases or relations, by their
    numbers. None means all owners. More records may pass, and these may be left out:

    - a record that changes the same blocks as an earlier one of its kind, except in a shared catalog;
    - the end of a transaction that drops no relation;
    - a record of page images without a first block, unless it has one of the owners.
    """

    def __init__(self, kinds: Collection[int], owners: Collection[int] | None = ()) -> None:
        self._kinds = _table(kinds)
        self._owners = _table(range(_TABLE_BYTES) if owners is None else owners)
        self._has_owners = owners is None or bool(owners)
        self.forget()

    def forget(self) -> None:
        """Let the next change of each block pass again."""
        self._seen = bytearray(_SEEN_BYTES)

    def may_want(self, kind: int) -> bool:
        return self._has_owners or bool(self._kinds[kind])

    def skip(self, segment: bytes, start: int, page_bytes: int, at: int, previous: int) -> tuple[int, int]:
        """Pass valid records that are not wanted. Return the next offset, and the position of the record before it."""
        if not has():
            return at, previous
        return core.skip_wal(segment, start, page_bytes, at, previous, self._kinds, self._owners, self._seen)


def _table(numbers: Collection[int]) -> bytes:
    table = bytearray(_TABLE_BYTES)
    for each in numbers:
        table[each % _TABLE_BYTES] = 1
    return bytes(table)


class RecordReader:
    """Reads consecutive segments from the record at `position` on, and stops at the first invalid record."""

    def __init__(self, position: int, only: RecordFilter | None = None) -> None:
        self.position = position
        """Where the next read continues. The WAL has ended unless that is the start of the next segment."""
        self._only = only
        self._previous = self._begun_at = 0
        self._begun = bytearray()
        """The part of a record that continues on the next page."""

    def records(self, segment: bytes, start: int) -> Iterator[Record]:
        """Yield the records that end in the segment that begins at `start`."""
        if len(segment) < FIRST_PAGE.size or FIRST_PAGE.unpack_from(segment)[0] != start:
            return
        page_bytes, at = FIRST_PAGE.unpack_from(segment)[2], self.position - start
        end = len(segment) - len(segment) % page_bytes
        while True:
            if self._only and not self._begun:
                at, self._previous = self._only.skip(segment, start, page_bytes, at, self._previous)
            self.position = start + at
            if at >= end or not (at := self._read_piece(segment, start, page_bytes, at)):
                return
            if len(self._begun) < SIZE.unpack_from(self._begun)[0]:
                continue
            record, self._begun = bytes(self._begun), bytearray()
            if self._previous not in (0, _RECORD.unpack_from(record)[1]) or not _is_valid(record):
                return
            self._previous, kind = self._begun_at, record[_MANAGER] << 8 | record[_INFO] & 0xF0
            if kind == _SWITCH:
                at = len(segment)
            elif not self._only or self._only.may_want(kind):
                yield Record(self._begun_at, kind, *_parts(record))

    def _read_piece(self, segment: bytes, start: int, page_bytes: int, at: int) -> int:
        """Add what this page has of a record to `_begun`. Return the next offset, or 0 if the WAL ends here."""
        begun = self._begun
        if at % page_bytes == 0:
            if _PAGE_FLAGS.unpack_from(segment, at)[0] & _OVERWRITES_RECORD:
                begun.clear()
            missing = SIZE.unpack_from(begun)[0] - len(begun) if begun else 0
            if PAGE.unpack_from(segment, at) != (start + at, missing):
                return 0
            at += (PAGE if at else FIRST_PAGE).size
        if not begun:
            self._begun_at = start + at
        size = (SIZE.unpack_from(begun) if begun else SIZE.unpack_from(segment, at))[0]
        if size < _RECORD.size:
            return 0
        end = min(at + size - len(begun), at - at % page_bytes + page_bytes)
        begun += segment[at:end]
        return aligned(end)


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
        at, image_bytes, hole, image_flags = at + _BLOCK_HEADER.size, 0, 0, 0
        if flags & _HAS_IMAGE:
            image_bytes, hole, image_flags = _IMAGE_HEADER.unpack_from(record, at)
            at += 7 if image_flags & HAS_HOLE and image_flags & IS_COMPRESSED else 5
        if not flags & _SAME_RELATION:
            relation, at = RELATION.unpack_from(record, at), at + RELATION.size
        block, at = Block(*relation, SIZE.unpack_from(record, at)[0], flags & _FORK), at + SIZE.size
        is_read = not (flags & _WILL_INIT or image_flags & _APPLIES_IMAGE)
        blocks.append((block, is_read, data_bytes, image_bytes, hole, image_flags))
        blocks_bytes += image_bytes + data_bytes
    references = []
    for block, is_read, data_bytes, image_bytes, hole, image_flags in blocks:
        image = PageImage(record[at : at + image_bytes], hole, image_flags) if image_bytes else None
        at += image_bytes + data_bytes
        references.append(Reference(block, is_read, record[at - data_bytes : at], image))
    return references, record[at:]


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
                    image_bytes, _, image_flags = _IMAGE_HEADER.unpack_from(records, at)
                    at += 7 if image_flags & HAS_HOLE and image_flags & IS_COMPRESSED else 5
                    headers_end -= image_bytes
                if not flags & _SAME_RELATION:
                    relation, at = records[at : at + _RELATION_BYTES], at + _RELATION_BYTES
                size_at(records, at)  # raises if the block number is cut off
                block = relation + records[at : (at := at + 4)] + _FORK_BYTES[flags & _FORK]
                note(block, not flags & (_HAS_IMAGE | _WILL_INIT))


def aligned(size: int) -> int:
    return -(-size // 8) * 8
