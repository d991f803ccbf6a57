"""A frame is a checksummed batch of consecutive redo records of one protection group.

Storage nodes verify and append a frame without decoding its records. The format is the same on the network and on disk.

    offset  size  field         meaning
    ------  ----  ------------  -----------------------------------------------------------
         0     4  magic         "SXFR"
         4     2  format        FRAME_FORMAT
         6     2  reserved      zero
         8     8  volume
        16     4  group         protection group
        20     4  record_count
        24     8  epoch         volume epoch in which the records were written
        32     8  prev_lsn      the group's record before the first one here
        40     8  first_lsn
        48     8  last_lsn
        56     8  vdl           volume durable LSN known to the writer when it built the frame
        64     4  body_size
        68     4  crc           crc32c of everything else in the frame
        72     n  body          records (redo_record.py)

All integers are little-endian.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, TypeVar

from volume.errors import CorruptRecord, UnknownFormat
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.limits import FRAME_BYTES_MAX as FRAME_BYTES_MAX
from volume.limits import PAGE_SIZE_BYTES
from volume.page import checksum, extend_checksum
from volume.redo_record import HEADER as RECORD_HEADER
from volume.redo_record import RedoRecord, encode_record, iter_records, lsn_of

T = TypeVar("T")

FRAME_FORMAT: Final = 2
"""Format 1 encoded page changes as an XOR."""

MAGIC_BYTES: Final = b"SXFR"
_HEADER: Final = struct.Struct("<4sHHQIIQQQQQII")
_CRC: Final = struct.Struct("<I")
HEADER_SIZE: Final = _HEADER.size
assert HEADER_SIZE == 72
BODY_BYTES_MAX: Final = FRAME_BYTES_MAX + 2 * PAGE_SIZE_BYTES


class FrameHeader(NamedTuple):
    """The decoded header of a frame. The module's docstring describes the fields."""

    volume: VolumeId
    group: GroupId
    record_count: int
    epoch: Epoch
    prev_lsn: Lsn
    first_lsn: Lsn
    last_lsn: Lsn
    vdl: Lsn
    body_size: int
    crc: int

    @property
    def size(self) -> int:
        """The size of the whole frame in bytes."""
        return HEADER_SIZE + self.body_size


def encode_frame(volume: VolumeId, group: GroupId, epoch: Epoch, records: Sequence[bytes], vdl: Lsn) -> bytes:
    """Build a frame from encoded records, which must be consecutive in the group's chain."""
    first_lsn, prev_lsn, *_ = RECORD_HEADER.unpack_from(records[0])
    last_lsn = lsn_of(records[-1])
    assert prev_lsn < first_lsn <= last_lsn
    body = b"".join(records)
    fields = volume, group, len(records), epoch, prev_lsn, first_lsn, last_lsn, vdl, len(body)
    head = _HEADER.pack(MAGIC_BYTES, FRAME_FORMAT, 0, *fields, 0)[: -_CRC.size]
    return b"".join((head, _CRC.pack(extend_checksum(checksum(head), body)), body))


def encode_frames(
    volume: VolumeId, group: GroupId, epoch: Epoch, records: Sequence[bytes], vdl: Lsn
) -> list[tuple[Lsn, bytes]]:
    """Split encoded records into as many frames as they need. Return each frame with its last LSN."""
    if 0 < sum(map(len, records)) <= FRAME_BYTES_MAX:
        return [(lsn_of(records[-1]), encode_frame(volume, group, epoch, records, vdl))]
    return [
        (lsn_of(portion[-1]), encode_frame(volume, group, epoch, portion, vdl))
        for portion in split_by_size(records, FRAME_BYTES_MAX, len)
    ]


def split_by_size(items: Sequence[T], bytes_max: int, size_of: Callable[[T], int]) -> Iterator[Sequence[T]]:
    """Split the items, in order, into batches of at most `bytes_max`. A larger item forms its own batch."""
    start = size = 0
    for index, item in enumerate(items):
        if size and size + size_of(item) > bytes_max:
            yield items[start:index]
            start, size = index, 0
        size += size_of(item)
    if items:
        yield items[start:]


def read_header(buffer: bytes | memoryview, offset: int = 0) -> FrameHeader:
    """Decode the header at `offset` without verifying the checksum. Raises CorruptRecord or UnknownFormat."""
    if len(buffer) - offset < HEADER_SIZE:
        raise CorruptRecord(f"read frame at byte {offset}: {len(buffer) - offset} bytes are no header")
    magic, version, _, *fields = _HEADER.unpack_from(buffer, offset)
    if magic != MAGIC_BYTES:
        raise CorruptRecord(f"read frame at byte {offset}: no frame begins here")
    if version != FRAME_FORMAT:
        raise UnknownFormat(
            f"read frame at byte {offset}: format {version}, this release knows {FRAME_FORMAT}"
        )
    header = FrameHeader(*fields)
    if not header.prev_lsn < header.first_lsn <= header.last_lsn:
        raise CorruptRecord(f"read frame at byte {offset}: lsn {header.first_lsn}..{header.last_lsn}")
    if not 0 < header.body_size <= BODY_BYTES_MAX:
        raise CorruptRecord(f"read frame at byte {offset}: body of {header.body_size} bytes")
    return header


def check_frame(frame: bytes) -> FrameHeader:
    """Check a frame's length and checksum, and return its header. Raises CorruptRecord, UnknownFormat."""
    header = read_header(frame)
    check_against(header, frame)
    return header


def check_against(header: FrameHeader, frame: bytes) -> None:
    """Check a frame's length and checksum against its header. Raises CorruptRecord."""
    if len(frame) != header.size:
        raise CorruptRecord(f"check frame {header.first_lsn}..: {len(frame)} bytes instead of {header.size}")
    if extend_checksum(checksum(frame[: HEADER_SIZE - _CRC.size]), frame[HEADER_SIZE:]) != header.crc:
        raise CorruptRecord(f"check frame {header.first_lsn}..{header.last_lsn}: checksum differs")


def split_frames(blob: bytes) -> list[tuple[FrameHeader, bytes]]:
    """Verify the concatenated frames in `blob`, and return them with their headers."""
    found = []
    offset = 0
    while offset < len(blob):
        header = read_header(blob, offset)
        end = offset + header.size
        frame = blob[offset:end]
        check_against(header, frame)
        found.append((header, frame))
        offset = end
    return found


def frame_records(frame: bytes) -> list[RedoRecord]:
    """Decode the records of a verified frame."""
    return list(iter_records(frame[HEADER_SIZE:]))


def reencode_frame(header: FrameHeader, records: Sequence[RedoRecord]) -> bytes:
    """Build a frame from these records, with the volume, group, epoch and VDL of `header`."""
    encoded = [encode_record(record) for record in records]
    return encode_frame(header.volume, header.group, header.epoch, encoded, header.vdl)


def clip_frame(frame: bytes, keep: Callable[[Lsn], bool]) -> bytes | None:
    """Return the frame with only the records that `keep` accepts, or None if it accepts none."""
    header = read_header(frame)
    records = frame_records(frame)
    kept = [record for record in records if keep(record.lsn)]
    if len(kept) == len(records):
        return frame
    return reencode_frame(header, kept) if kept else None
