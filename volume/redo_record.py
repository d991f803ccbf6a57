"""The redo record and its encoding. A record is the unit of the log, and describes one change to one page.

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

A consistency point's payload begins with 12 bytes: the commit stamp (commit_stamps.py, 8 bytes), and the volume's size
in pages after the commit (4 bytes, at most STAMP_PAGES_MAX). All integers are little-endian. Any change to this table
must increase FRAME_FORMAT in frame.py. The enclosing frame carries the checksum.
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
"""A larger volume reports this size in its consistency points. Nothing depends on the field."""

FLAG_CPL: Final = 1
FLAG_WHOLE_PAGE: Final = 2
_FLAGS_KNOWN: Final = FLAG_CPL | FLAG_WHOLE_PAGE
PAYLOAD_BYTES_MAX: Final = COMMIT_STAMP.size + PAGE_SIZE_BYTES + 64
"""If lz4 cannot compress a page, its output is less than half a percent longer than the page."""


class RedoRecord(NamedTuple):
    """A decoded redo record. The module's docstring describes the fields."""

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
        """The commit stamp (commit_stamps.py), and the volume's size in pages. Only a CPL has them."""
        assert self.is_cpl
        micros, pages = COMMIT_STAMP.unpack_from(self.payload)
        return micros, pages


class Commit(NamedTuple):
    """A commit's last LSN and its commit stamp (commit_stamps.py). A later commit never has a lower stamp."""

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
    """Encode the record in the format of the module's docstring."""
    payload = record.payload
    assert LSN_ZERO <= record.group_prev_lsn < record.lsn
    assert LSN_ZERO <= record.page_prev_lsn < record.lsn
    return HEADER.pack(*record[:6], len(payload)) + payload


def iter_records(body: bytes) -> Iterator[RedoRecord]:
    """Decode the records in a frame's body. Raises CorruptRecord if they are malformed."""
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
    """Yield the page number and the encoded bytes of each record from `offset` on. The frame must have been verified."""
    end = len(frame)
    unpack = HEADER.unpack_from
    while offset < end:
        _, _, _, page, _, _, size = unpack(frame, offset)
        after = offset + 40 + size
        yield page, frame[offset:after]
        offset = after


def commit_of(encoded: bytes) -> Commit | None:
    """Return the commit that ends with this encoded record, or None if the record is not a CPL."""
    if not encoded[_FLAGS_AT] & FLAG_CPL:
        return None
    return Commit(lsn_of(encoded), COMMIT_STAMP.unpack_from(encoded, HEADER.size)[0])


def lsn_of(encoded: bytes) -> Lsn:
    """Return the LSN of the first record in `encoded`."""
    return Lsn(int.from_bytes(encoded[:8], "little"))


def encoded_size(encoded: bytes) -> int:
    """Return the size of the first record in `encoded`."""
    return HEADER.size + int(HEADER.unpack_from(encoded)[-1])


def is_whole(encoded: bytes) -> bool:
    """Return whether this encoded record is a full-page image."""
    return bool(encoded[_FLAGS_AT] & FLAG_WHOLE_PAGE)


def only_page(encoded: bytes) -> bytes:
    """Return the packed page if `encoded` is exactly one record with a full-page image, and b"" otherwise."""
    size, flags = encoded_size(encoded), encoded[_FLAGS_AT]
    if size != len(encoded) or not flags & FLAG_WHOLE_PAGE:
        return b""
    return encoded[HEADER.size + (COMMIT_STAMP.size if flags & FLAG_CPL else 0) :]


def from_last_whole(records: Sequence[RedoRecord]) -> Sequence[RedoRecord]:
    """Drop the records before the last full-page image. `records` belong to one page, in LSN order."""
    for index in range(len(records) - 1, 0, -1):
        if records[index].flags & FLAG_WHOLE_PAGE:
            return records[index:]
    return records


def apply_records(page: PageNumber, before: bytes, encoded: bytes) -> bytes:
    """Apply a page's encoded records, which are in LSN order, and return the resulting page.

    Only the final page is verified against the writer's checksum. Raises CorruptPage.
    """
    after, offset, end = before, 0, len(encoded)
    number, crc, lsn = PageNumber(0), 0, LSN_ZERO
    try:
        while offset < end:
            lsn, _, _, number, crc, flags, size = HEADER.unpack_from(encoded, offset)
            payload_at = offset + (52 if flags & FLAG_CPL else 40)
            offset += 40 + size
            # A full-page image does not use the dictionary.
            after = lz4.block.decompress(
                encoded[payload_at:offset], uncompressed_size=PAGE_SIZE_BYTES, dict=after
            )
    except (struct.error, lz4.block.LZ4BlockError) as error:
        raise CorruptPage(f"apply record {lsn} to page {page}: {error}") from None
    if checksum(after) != crc or number != page or len(after) != PAGE_SIZE_BYTES:
        raise CorruptPage(f"apply records to page {page} up to {lsn}: checksum differs")
    return after


def whole_page_record(record: RedoRecord, after: bytes) -> RedoRecord:
    """Return the record with a full-page image of `after` in place of its change."""
    stamp = record.payload[: COMMIT_STAMP.size] if record.flags & FLAG_CPL else b""
    return record._replace(flags=record.flags | FLAG_WHOLE_PAGE, payload=stamp + pack_page(after))
