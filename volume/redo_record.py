"""One redo record and its bytes: one page's change, the unit of the log.

    offset  size  field           meaning
    ------  ----  --------------  ---------------------------------------------------------
         0     8  lsn             position in the volume's log
         8     8  group_prev_lsn  the record before this one in the same protection group
        16     8  page_prev_lsn   the record before this one of the same page
        24     4  page_number     the page this record changes, less its group's `page_base` (ids.py)
        28     4  page_crc        crc32c of the page after the change
        32     1  flags           bit 0: consistency point (CPL); bit 1: payload is a whole page
        33     3  reserved        zero
        36     4  payload_size
        40     n  payload         the page after the change, packed (page.py). The page before is the dictionary, except
                                  with bit 1, and in the page's first record

A consistency point's payload begins with 12 bytes: commit time (microseconds since 1970, 8 bytes)
and the volume's size in pages after the commit (4 bytes; at most STAMP_PAGES_MAX). All integers are little-endian. Any change
to this table raises FRAME_FORMAT in frame.py; the frame around the records carries the checksum.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import lz4.block

from volume.errors import CorruptPage, CorruptRecord
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import checksum, pack_page

HEADER: Final = struct.Struct("<QQQIIB3xI")
assert HEADER.size == 40
_FLAGS_AT: Final = 32
COMMIT_STAMP: Final = struct.Struct("<QI")
assert COMMIT_STAMP.size == 12
STAMP_PAGES_MAX: Final = 2**32 - 1
"""The stamps of a larger volume have this size. Nothing depends on the field."""

FLAG_CPL: Final = 1
FLAG_WHOLE_PAGE: Final = 2
_FLAGS_KNOWN: Final = FLAG_CPL | FLAG_WHOLE_PAGE
PAYLOAD_BYTES_MAX: Final = COMMIT_STAMP.size + PAGE_SIZE_BYTES + 64
"""If lz4 cannot compress a page, its output is less than half a percent longer than the page."""


class RedoRecord(NamedTuple):
    lsn: Lsn
    group_prev_lsn: Lsn
    page_prev_lsn: Lsn
    page_number: PageNumber
    page_crc: int
    flags: int
    payload: bytes

    @property
    def is_cpl(self) -> bool:
        return bool(self.flags & FLAG_CPL)

    @property
    def commit_stamp(self) -> tuple[int, int]:
        """Commit time in microseconds since 1970, and the volume's size in pages. Only a CPL has them."""
        assert self.is_cpl
        micros, pages = COMMIT_STAMP.unpack_from(self.payload)
        return micros, pages


class Commit(NamedTuple):
    """A commit's last LSN, and its time in microseconds since 1970. A later commit never has an earlier time."""

    lsn: Lsn
    time_us: int


NO_COMMIT: Final = Commit(LSN_ZERO, 0)


class RecordKey(NamedTuple):
    """The fields of a record that recovery needs."""

    lsn: Lsn
    group_prev_lsn: Lsn
    is_cpl: bool


def key_of(record: RedoRecord) -> RecordKey:
    return RecordKey(record.lsn, record.group_prev_lsn, record.is_cpl)


def encode_record(record: RedoRecord) -> bytes:
    """The record's bytes as in the table."""
    payload = record.payload
    assert LSN_ZERO <= record.group_prev_lsn < record.lsn
    assert LSN_ZERO <= record.page_prev_lsn < record.lsn
    return HEADER.pack(*record[:6], len(payload)) + payload


def iter_records(body: bytes) -> Iterator[RedoRecord]:
    """The records in a frame's body. Raises CorruptRecord if the bytes are no records."""
    offset, end = 0, len(body)
    unpack = HEADER.unpack_from
    while offset < end:
        if offset + 40 > end:
            raise CorruptRecord(f"read record at byte {offset}: header is cut off at {end}")
        lsn, group_prev, page_prev, page, crc, flags, size = unpack(body, offset)
        offset += 40
        if not 0 < size <= PAYLOAD_BYTES_MAX or offset + size > end:
            raise CorruptRecord(f"read record {lsn}: payload of {size} bytes does not fit")
        if flags & FLAG_CPL and size <= COMMIT_STAMP.size:
            raise CorruptRecord(f"read record {lsn}: {size} bytes of a consistency point without its change")
        if flags & ~_FLAGS_KNOWN or group_prev >= lsn or page_prev >= lsn or page == 0:
            raise CorruptRecord(
                f"read record {lsn}: flags {flags}, chain {group_prev}/{page_prev}, page {page}"
            )
        yield RedoRecord(lsn, group_prev, page_prev, page, crc, flags, body[offset : offset + size])
        offset += size


def split_records(frame: bytes, offset: int) -> Iterator[tuple[PageNumber, bytes]]:
    """The page and the encoded bytes of each record from the offset on. The frame must have been checked."""
    end = len(frame)
    unpack = HEADER.unpack_from
    while offset < end:
        _, _, _, page, _, _, size = unpack(frame, offset)
        after = offset + 40 + size
        yield page, frame[offset:after]
        offset = after


def commit_of(encoded: bytes) -> Commit | None:
    """The commit that ends with this encoded record; None if the record does not end a commit."""
    if not encoded[_FLAGS_AT] & FLAG_CPL:
        return None
    return Commit(lsn_of(encoded), COMMIT_STAMP.unpack_from(encoded, HEADER.size)[0])


def lsn_of(encoded: bytes) -> Lsn:
    """The LSN of an encoded record, or of the first one of several."""
    return Lsn(int.from_bytes(encoded[:8], "little"))


def encoded_size(encoded: bytes) -> int:
    """The size of an encoded record, or of the first one of several."""
    return HEADER.size + int(HEADER.unpack_from(encoded)[-1])


def is_whole(encoded: bytes) -> bool:
    """Does this encoded record hold the whole page?"""
    return bool(encoded[_FLAGS_AT] & FLAG_WHOLE_PAGE)


def only_page(encoded: bytes) -> bytes:
    """The packed page, if this is a single encoded record that holds the whole page; otherwise empty."""
    size, flags = encoded_size(encoded), encoded[_FLAGS_AT]
    if size != len(encoded) or not flags & FLAG_WHOLE_PAGE:
        return b""
    return encoded[HEADER.size + (COMMIT_STAMP.size if flags & FLAG_CPL else 0) :]


def from_last_whole(records: Sequence[RedoRecord]) -> Sequence[RedoRecord]:
    """Drop the records before the last one that holds the whole page. `records`: of one page, ascending."""
    for index in range(len(records) - 1, 0, -1):
        if records[index].flags & FLAG_WHOLE_PAGE:
            return records[index:]
    return records


def apply_records(page: PageNumber, before: bytes, encoded: bytes) -> bytes:
    """Apply a page's encoded records, ascending, and return the page after them.

    Only the final page is compared with the writer's checksum. Raises CorruptPage.
    """
    after, offset, end = before, 0, len(encoded)
    number, crc, lsn = PageNumber(0), 0, LSN_ZERO
    try:
        while offset < end:
            lsn, _, _, number, crc, flags, size = HEADER.unpack_from(encoded, offset)
            payload_at = offset + (52 if flags & FLAG_CPL else 40)
            offset += 40 + size
            # A payload with a whole page does not use the dictionary.
            after = lz4.block.decompress(
                encoded[payload_at:offset], uncompressed_size=PAGE_SIZE_BYTES, dict=after
            )
    except (struct.error, lz4.block.LZ4BlockError) as error:
        raise CorruptPage(f"apply record {lsn} to page {page}: {error}") from None
    if checksum(after) != crc or number != page or len(after) != PAGE_SIZE_BYTES:
        raise CorruptPage(f"apply records to page {page} up to {lsn}: checksum differs")
    return after


def whole_page_record(record: RedoRecord, after: bytes) -> RedoRecord:
    """The record with the whole page `after` instead of the change."""
    stamp = record.payload[: COMMIT_STAMP.size] if record.flags & FLAG_CPL else b""
    return record._replace(flags=record.flags | FLAG_WHOLE_PAGE, payload=stamp + pack_page(after))
