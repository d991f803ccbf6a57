"""Compresses an AppendRequest with zstd. The result is an AppendRequest, too, which any distant node can get."""

import threading
from functools import lru_cache
from typing import Final

import zstandard
from google.protobuf.message import DecodeError

from proto.storage_pb2 import AppendRequest
from volume.errors import InvalidRequest
from volume.limits import KIB, MESSAGE_BYTES_MAX

_BYTES_MIN: Final = 1 * KIB
"""A smaller message is a lone commit. Its client would wait longer, to save hardly more than the packets' headers."""

_COMPRESSED_KEY: Final = bytes([AppendRequest.COMPRESSED_FIELD_NUMBER << 3 | 2])


class _Contexts(threading.local):
    """The zstd contexts of one thread. New ones would cost more than a small message."""

    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(level=1, write_checksum=True)
        self.decompressor = zstandard.ZstdDecompressor()


_contexts: Final = _Contexts()


def compress(message: bytes) -> bytes:
    """Return the message itself if it is small, or does not become smaller. Any thread may call this."""
    if len(message) < _BYTES_MIN:
        return message
    compressed = AppendRequest(compressed=_contexts.compressor.compress(message)).SerializeToString()
    return min(message, compressed, key=len)


compress_once: Final = lru_cache(maxsize=1)(compress)
"""Like `compress`, for a message that several nodes get in a row."""


def expand(message: bytes) -> bytes:
    """Return the original of a message, which need not be compressed. Raises InvalidRequest."""
    if not message.startswith(_COMPRESSED_KEY):
        return message
    try:
        frame = AppendRequest.FromString(message).compressed
        # zstd would allocate whatever size the frame declares.
        if not 0 < (size := zstandard.frame_content_size(frame)) <= MESSAGE_BYTES_MAX:
            raise InvalidRequest(f"expand compressed log: a message cannot have {size} bytes")
        return _contexts.decompressor.decompress(frame, allow_extra_data=False)
    except (DecodeError, zstandard.ZstdError) as error:
        raise InvalidRequest(f"expand compressed log: {error}") from None
