"""Decides which frames are bulk data, and remembers where they lie in a bulk file. Pure.

A bulk file is a file of the hot log with frames of only one segment. When the segment flushes, it appends an index to
this file, which is then a delta layer (format 5 in layers/layer_file.py). So the disk gets bulk data only once.
The index points at a record inside its frame if that is the page's only record. The records of all other pages, and
records that are not in the file, are appended before the index.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from storage_node.layers.delta_writing import LoggedRecords
from volume.frame import HEADER_SIZE
from volume.ids import Lsn, PageNumber
from volume.limits import KIB, MIB
from volume.page import checksum, extend_checksum
from volume.redo_record import FLAG_CPL, HEADER, NO_COMMIT, commit_of, is_whole

BULK_FRAME_BYTES: Final = 64 * KIB

_LOAD_BYTES: Final = 2 * MIB
_SMALL_FRAME_WEIGHT: Final = 16 * KIB
"""A small commit in a bulk file misses the fast path. That costs about as much as writing this many bytes twice."""

_USED_SHARE_MIN: Final = 0.6
"""A file becomes a layer only if the index points at this share of its bytes. The rest wastes space until compaction."""


def is_bulk(frame: bytes) -> bool:
    """Is the frame large, and does it begin with a whole page?"""
    return len(frame) >= BULK_FRAME_BYTES and is_whole(frame[HEADER_SIZE : HEADER_SIZE + HEADER.size])


class LoadDetector:
    """Tells a bulk load from the large frames that checkpoints send among many small commits."""

    def __init__(self) -> None:
        self.is_loading = False
        self._balance = 0
        """Bulk bytes, less the weight of the small frames since."""

    def on_frame(self, frame: bytes) -> None:
        if is_bulk(frame):
            self._balance = min(self._balance + len(frame), 2 * _LOAD_BYTES)
            self.is_loading |= self._balance >= _LOAD_BYTES
        elif len(frame) < BULK_FRAME_BYTES:
            self.on_small_frames(1)

    def on_small_frames(self, count: int) -> None:
        self._balance = max(0, self._balance - count * _SMALL_FRAME_WEIGHT)
        self.is_loading &= self._balance > 0


class BulkFile:
    def __init__(self, path: str, head: bytes, synced: Callable[[], Awaitable[None]]) -> None:
        self._path = path
        self._synced = synced
        self._size = len(head)
        self._crc = checksum(head)
        self._offsets: dict[bytes, int] = {}
        """By the bytes of a frame's header, which include its checksum."""

    def on_appended(self, frame: bytes) -> None:
        self._offsets[frame[:HEADER_SIZE]] = self._size
        self._size += len(frame)
        self._crc = extend_checksum(self._crc, frame)

    def records_for_layer(
        self, frames: Iterable[bytes], by_page: Mapping[PageNumber, Sequence[bytes]], up_to: Lsn
    ) -> LoggedRecords | None:
        """The records that a layer need not write again; None if they are too few.

        `by_page`: the records of the frames up to `up_to`, where the layer ends.
        """
        places: dict[PageNumber, tuple[Lsn, int]] = {}
        used, commit, unpack, header_size = 0, NO_COMMIT, HEADER.unpack_from, HEADER.size
        for frame in frames:
            if (start := self._offsets.get(frame[:HEADER_SIZE])) is None:
                continue
            at, end = HEADER_SIZE, len(frame)
            while at < end:
                lsn, _, _, page, _, flags, size = unpack(frame, at)
                size += header_size
                if lsn <= up_to and len(by_page[page]) == 1:
                    places[page] = lsn, start + at
                    used += size
                    if flags & FLAG_CPL:
                        commit = commit_of(by_page[page][0]) or commit
                at += size
        if used < _USED_SHARE_MIN * self._size:
            return None
        return LoggedRecords(self._path, self._crc, places, commit, self._synced)
