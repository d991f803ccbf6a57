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
from volume.page import checksum, extend_checksum
from volume.redo_record import FLAG_CPL, HEADER, NO_COMMIT, commit_of, is_whole

_FRAME_BYTES_MIN: Final = 64 * 1024
_SMALL_FRAMES_MAX: Final = 500
"""After this many other frames in a row, the load is over. Small commits are cheaper in the file that segments share."""

_USED_SHARE_MIN: Final = 0.6
"""A file becomes a layer only if the index points at this share of its bytes. The rest wastes space until compaction."""


def is_bulk(frame: bytes) -> bool:
    """Is the frame large, and does it begin with a whole page?"""
    return len(frame) >= _FRAME_BYTES_MIN and is_whole(frame[HEADER_SIZE : HEADER_SIZE + HEADER.size])


class BulkFile:
    def __init__(self, path: str, head: bytes, synced: Callable[[], Awaitable[None]]) -> None:
        self._path = path
        self._synced = synced
        self._size = len(head)
        self._crc = checksum(head)
        self._offsets: dict[bytes, int] = {}
        """By the bytes of a frame's header, which include its checksum."""
        self._small_frames = 0

    @property
    def load_is_over(self) -> bool:
        return self._small_frames >= _SMALL_FRAMES_MAX

    def on_appended(self, frame: bytes) -> None:
        self._offsets[frame[:HEADER_SIZE]] = self._size
        self._size += len(frame)
        self._crc = extend_checksum(self._crc, frame)
        self._small_frames = 0 if len(frame) >= _FRAME_BYTES_MIN else self._small_frames + 1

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
