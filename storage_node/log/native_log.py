"""Loads _bulk_log.c, which verifies and indexes large amounts of log.
If a function returns None, use its Python fallback."""

from types import ModuleType

from storage_node.layers import delta_writing
from storage_node.layers.delta_writing import BulkIndex
from storage_node.layers.layer_file import BLOBS_OFFSET, IndexedBlobs
from volume.frame import BODY_BYTES_MAX, FrameHeader, read_header
from volume.ids import Lsn
from volume.page import PACKED_ZEROS
from volume.redo_record import Commit

native: ModuleType | None
try:
    from storage_node import _bulk_log as native  # type: ignore[attr-defined, no-redef]
except ImportError:
    native = None


def read_log(message: bytes) -> tuple[list[tuple[FrameHeader, bytes]], Lsn, Lsn] | None:
    """Decode a log message. The fallback of this name in runtime/rpc/log_messages.py copies each
    frame four times, and C once."""
    if native is None or (found := native.read_log(message, BODY_BYTES_MAX)) is None:
        return None
    frames, vdl, read_floor = found
    return [(read_header(frame), frame) for frame in frames], vdl, read_floor


def sort_frames(frames: list[bytes]) -> tuple[IndexedBlobs, Commit] | None:
    """Return the content of a delta layer of these frames, and its last commit. The fallback is `write_records`."""
    chain_max = delta_writing._LONG_CHAIN
    if native is None or (found := native.sort_frames(frames, BLOBS_OFFSET, chain_max, PACKED_ZEROS)) is None:
        return None
    return IndexedBlobs(*found[0]), Commit(*found[1])


def index_frames(frames: list[bytes], starts: list[int]) -> BulkIndex | None:
    """Index the frames of a bulk file. The fallback is the function of this name in bulk_file.py."""
    if native is None or (found := native.index_frames(frames, starts, PACKED_ZEROS)) is None:
        return None
    entries, used_bytes, emptied, commit, others = found
    return BulkIndex(entries, used_bytes, emptied, Commit(*commit), others)
