"""Calls native/storage/bulk_log.c, which verifies and indexes large amounts of log.
If a function returns None, use its Python fallback."""

from native import core, has
from storage_node.layers import delta_writing
from storage_node.layers.delta_writing import SortedRecords
from storage_node.layers.layer_file import IndexedBlobs
from volume.frame import BODY_BYTES_MAX, FrameHeader, read_header
from volume.ids import Lsn
from volume.page import PACKED_ZEROS
from volume.redo_record import Commit

native = core if has() else None


def read_log(message: bytes) -> tuple[list[tuple[FrameHeader, bytes]], Lsn, Lsn] | None:
    """Decode a log message. The fallback of this name in runtime/rpc/log_messages.py copies each
    frame four times, and C once."""
    if native is None or (found := native.read_log(message, BODY_BYTES_MAX)) is None:
        return None
    frames, vdl, read_floor = found
    return [(read_header(frame), frame) for frame in frames], vdl, read_floor


def extend_over_frame(before: int, frame: bytes) -> int | None:
    """Extend a checksum over a verified frame, without reading its body. The fallback is `extend_checksum`."""
    return native.extend_over_frame(before, frame) if native else None


def sort_frames(frames: list[bytes], starts: list[int] | None = None) -> SortedRecords | None:
    """Sort the records of these frames for a delta layer, given the offset of each frame in a bulk file, or 0.

    The fallbacks are `MemoryTable.by_page` and, for a bulk file, `index_frames` in bulk_file.py.
    """
    if native is None or (found := native.sort_frames(frames, starts, delta_writing._LONG_CHAIN)) is None:
        return None
    records, used_bytes, commit = found

    def next_blobs(offset: int, wanted_bytes: int) -> IndexedBlobs | None:
        blobs = native.next_blobs(records, offset, wanted_bytes, PACKED_ZEROS)
        return IndexedBlobs(*blobs) if blobs else None

    return SortedRecords(next_blobs, used_bytes, Commit(*commit))
