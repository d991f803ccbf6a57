"""Compresses the AppendRequests of one log stream with zstd. A compressed message is an AppendRequest, too.

Small messages are the numbered parts of one endless zstd frame, so each can refer to the log before it. They must be
expanded in the order in which they were compressed. A large message is a frame of its own, which several nodes can get.
"""

from typing import IO, Final, cast

import zstandard
from google.protobuf.message import DecodeError

from proto.storage_pb2 import AppendRequest
from volume.errors import InvalidRequest
from volume.limits import MESSAGE_BYTES_MAX
from volume.page import checksum

_WINDOW_LOG: Final = 20
"""Each end of a stream keeps the last 2 ** _WINDOW_LOG bytes of its log."""

_PARAMETERS: Final = zstandard.ZstdCompressionParameters.from_level(1, window_log=_WINDOW_LOG)
_COMPRESSED_KEY: Final = bytes([AppendRequest.COMPRESSED_FIELD_NUMBER << 3 | 2])


def compress_alone(message: bytes) -> bytes:
    """Compress a message for any stream. Any thread may call this."""
    return _wrap(zstandard.ZstdCompressor(compression_params=_PARAMETERS).compress(message), message, 0)


def _wrap(compressed: bytes, message: bytes, part: int) -> bytes:
    request = AppendRequest(compressed=compressed, part=part, size=len(message), crc=checksum(message))
    return request.SerializeToString()


class LogCompressor:
    """The writer's end of a stream."""

    def __init__(self) -> None:
        self._frame = zstandard.ZstdCompressor(compression_params=_PARAMETERS).compressobj()
        self._part = 0

    def compress(self, message: bytes) -> bytes:
        """Return the next part, which the caller must send."""
        self._part += 1
        compressed = self._frame.compress(message) + self._frame.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
        return _wrap(compressed, message, self._part)


class _Source:
    """The input of a zstd reader. It must not refer to the reader, whose cycles Python does not collect."""

    unread = b""

    def read(self, _size: int) -> bytes:
        unread, self.unread = self.unread, b""
        return unread


class _Frame:
    """Decompresses a zstd frame that arrives in parts. Unlike `decompressobj`, it limits the size of each result."""

    def __init__(self) -> None:
        self._source = _Source()
        decompressor = zstandard.ZstdDecompressor(max_window_size=1 << _WINDOW_LOG)
        self._reader = decompressor.stream_reader(cast(IO[bytes], self._source))

    def expand(self, request: AppendRequest) -> bytes:
        """Raises ValueError, ZstdError."""
        if not 0 < request.size <= MESSAGE_BYTES_MAX:
            raise ValueError(f"a message cannot have {request.size} bytes")
        self._source.unread = request.compressed
        message = self._reader.read(request.size)
        if len(message) != request.size or checksum(message) != request.crc:
            raise ValueError("its size or checksum differs")
        return message


class LogExpander:
    """The storage node's end of a stream."""

    def __init__(self) -> None:
        self._frame: _Frame | None = None
        self._part = 0
        self._last = b"", b""
        """The last part, and its content."""
        self._failure = ""

    def expand(self, message: bytes) -> bytes:
        """Return the original of a message, which need not be compressed.

        A handler may decline a message, so the last part may be passed again.
        Raises InvalidRequest, and from then on for every message.
        """
        if not self._failure:
            try:
                return self._expand(message) if message.startswith(_COMPRESSED_KEY) else message
            except (DecodeError, ValueError, zstandard.ZstdError) as error:
                self._failure = f"expand compressed log: {error}"
        raise InvalidRequest(self._failure)

    def _expand(self, message: bytes) -> bytes:
        if message == self._last[0]:
            return self._last[1]
        request = AppendRequest.FromString(message)
        if not request.part:
            return _Frame().expand(request)
        if request.part != self._part + 1:
            raise ValueError(f"part {request.part} follows part {self._part}")
        self._frame = self._frame or _Frame()
        self._part, self._last = request.part, (message, self._frame.expand(request))
        return self._last[1]
