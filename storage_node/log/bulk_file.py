"""Detects bulk loads, and tracks the offsets of frames in a bulk file. Pure.

A bulk file is a hot log file with the frames of only one segment. When the segment flushes, it appends an index to this
file, which turns it into a delta layer (format 5 in layers/layer_file.py). Bulk data is thus written to disk only once.

The index points to a record inside its frame if that is the page's only record. The records of all other pages, and
records that are not in the file, are appended before the index.

Only a bulk load gets such a file, because small commits to it miss the fast path, and their syncs need the
file system's journal.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from storage_node.layers.delta_writing import BulkIndex, LoggedRecords
from storage_node.layers.layer_file import pack_entry
from storage_node.log import native_log
from volume.frame import HEADER_SIZE
from volume.ids import PageNumber
from volume.limits import KIB, MIB
from volume.page import PACKED_ZEROS, checksum, extend_checksum
from volume.redo_record import HEADER, NO_COMMIT, commit_of, is_whole, lsn_of, split_records

BULK_FRAME_BYTES: Final = 64 * KIB

_LOAD_BYTES: Final = 2 * MIB
_SMALL_FRAME_WEIGHT: Final = 16 * KIB
"""A small commit in a bulk file misses the fast path. That costs about as much as writing this many bytes twice."""

_SATURATED_FACTOR: Final = 8
"""A sync of a growing file also writes the file system's journal. On a saturated disk, those two requests cost far more."""

_USED_SHARE_MIN: Final = 0.6
"""A file becomes a layer only if the index points to at least this share of its bytes.
The rest is wasted until compaction."""


def is_bulk(frame: bytes) -> bool:
    """Return whether the frame is large and begins with a full-page image."""
    return len(frame) >= BULK_FRAME_BYTES and is_whole(frame[HEADER_SIZE : HEADER_SIZE + HEADER.size])


class LoadDetector:
    """Distinguishes a bulk load from the large frames that checkpoints send among many small commits."""

    def __init__(self) -> None:
        self.is_loading = False
        self._balance = 0
        """The recent bulk bytes, minus the weight of the small frames since."""

    def on_frame(self, frame: bytes, *, is_saturated: bool) -> None:
        if is_bulk(frame):
            self._balance = min(self._balance + len(frame), 2 * _LOAD_BYTES)
            self.is_loading |= self._balance >= _LOAD_BYTES
        elif len(frame) < BULK_FRAME_BYTES:
            self.on_small_frames(_SATURATED_FACTOR if is_saturated else 1)

    def on_small_frames(self, count: int) -> None:
        self._balance = max(0, self._balance - count * _SMALL_FRAME_WEIGHT)
        self.is_loading &= self._balance > 0


class BulkFile:
    """The in-memory state of a bulk file: its size, its checksum, and the offset of each frame."""

    def __init__(self, path: str, head: bytes, synced: Callable[[], Awaitable[None]]) -> None:
        self._path = path
        self._synced = synced
        self._size = len(head)
        self._crc = checksum(head)
        self._offsets: dict[bytes, int] = {}
        """Keyed by the bytes of a frame's header, which include its checksum."""

    def on_appended(self, frame: bytes) -> None:
        self._offsets[frame[:HEADER_SIZE]] = self._size
        self._size += len(frame)
        self._crc = native_log.extend_over_frame(self._crc, frame) or extend_checksum(self._crc, frame)

    def records_for_layer(self, frames: list[bytes]) -> LoggedRecords | None:
        """Index these frames for a layer. Return None if too few of their records can stay in place in the file."""
        starts = [self._offsets.get(frame[:HEADER_SIZE], 0) for frame in frames]
        index = native_log.sort_frames(frames, starts) or index_frames(frames, starts)
        if index.used_bytes < _USED_SHARE_MIN * self._size:
            return None
        return LoggedRecords(self._path, self._crc, index, self._synced)


def index_frames(frames: list[bytes], starts: list[int]) -> BulkIndex:
    """Index the frames, given the offset of each in the bulk file, or 0. This is the Python fallback for native/storage/bulk_log.c."""
    by_page: dict[PageNumber, list[bytes]] = {}
    offsets: dict[PageNumber, int] = {}
    for frame, start in zip(frames, starts, strict=True):
        at = start + HEADER_SIZE
        for page, record in split_records(frame, HEADER_SIZE):
            by_page.setdefault(page, []).append(record)
            if start:
                offsets[page] = at
            at += len(record)
    staying = {page: by_page.pop(page)[0] for page in sorted(offsets) if len(by_page[page]) == 1}
    return BulkIndex(
        b"".join([pack_entry(page, lsn_of(each), each, offsets[page]) for page, each in staying.items()]),
        sum(map(len, staying.values())),
        sum(record.endswith(PACKED_ZEROS) for record in staying.values()),
        max(filter(None, map(commit_of, staying.values())), default=NO_COMMIT),
        by_page,
    )
