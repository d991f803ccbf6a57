"""A layer file of format 6 holds another layer file, the original, in chunks that zstd compresses independently.

    header   16 bytes   magic "SXLAYER1", u16 format, u16 zero, u32 size of a chunk in the original
    chunks              each a zstd frame, or, if it has the original's size, the original's bytes
    table               u32 stored size of each chunk
    footer   20 bytes   u64 size of the original, u32 crc of the original, u32 number of cold chunks,
                        u32 crc of header, table, and the footer before it

Only cold chunks are compressed, and only if that makes them smaller. A reader gets the original's bytes, so the original's
index and checksums apply unchanged.

A backup gets the original, so that it does not store the layer again. A peer gets the compressed file, so
that a replacement needs no more space than its source.
"""

import struct
import threading
from array import array
from collections.abc import Callable
from functools import lru_cache
from itertools import accumulate
from typing import Final, NamedTuple

import zstandard

from runtime.files.disk import File, Readable
from volume.errors import CorruptPage
from volume.limits import KIB
from volume.page import checksum, extend_checksum

COMPRESSED_FORMAT: Final = 6
COMPRESSED_PREFIX: Final = struct.pack("<8sH", b"SXLAYER1", COMPRESSED_FORMAT)

_CHUNK_BYTES: Final = 32 * KIB
"""A read of one page decompresses a whole chunk. Larger chunks are hardly smaller on disk."""

_PARAMETERS: Final = zstandard.ZstdCompressionParameters.from_level(1, source_size=_CHUNK_BYTES, min_match=4)
"""Pages are already compressed with lz4, so the remaining matches are short.
Level 5 saves 1 % more, for five times the CPU."""

_CACHED_CHUNKS: Final = 32
_HEADER: Final = struct.Struct("<10s2xI")
_FOOTER: Final = struct.Struct("<QIII")
_U32: Final = 4


class ChunkTable(NamedTuple):
    """What a thread needs to read a compressed file itself."""

    size: int
    chunk_bytes: int
    starts: bytes
    """The offset of each stored chunk, and the end of the last one."""
    expand: Callable[[int, bytes], bytes]


class CompressedFile:
    """A `Readable` that presents the original bytes of a compressed file. Its methods raise CorruptPage and OSError."""

    def __init__(self, file: Readable, name: str) -> None:
        self._file = file
        self._name = name
        self.number = file.number
        self.expanded_bytes = 0
        """The number of bytes decompressed since the caller last reset this counter."""
        footer_at = file.size - _FOOTER.size
        if footer_at < _HEADER.size:
            raise self._damaged("it is too short")
        header, footer = self._read(0, _HEADER.size), self._read(footer_at, file.size)
        self._chunk_bytes: int = _HEADER.unpack(header)[1]
        self.size, self.crc, cold, _ = _FOOTER.unpack(footer)
        count = -(-self.size // max(1, self._chunk_bytes))
        if not 0 < count * _U32 <= footer_at - _HEADER.size:
            raise self._damaged("its footer does not match")
        self.cold_share: float = cold / count
        self.table_bytes: int = 2 * count * _U32
        """The size of the table of chunks in memory."""
        self._table_range = footer_at - count * _U32, footer_at
        self._header, self._footer = header, footer
        self._loaded_starts: array[int] | None = self._read_starts()

    def _read_starts(self) -> "array[int]":
        table = self._read(*self._table_range)
        if checksum(self._header + table + self._footer[:-_U32]) != _FOOTER.unpack(self._footer)[-1]:
            raise self._damaged("its table of chunks does not match")
        return array("Q", accumulate(array("I", table), initial=_HEADER.size))

    @property
    def _starts(self) -> "array[int]":
        if self._loaded_starts is None:
            self._loaded_starts = self._read_starts()
        return self._loaded_starts

    def release_memory(self) -> None:
        self._loaded_starts = None

    def read(self, offset: int, size: int) -> bytes:
        end = min(offset + size, self.size)
        if offset >= end:
            return b""
        chunk_bytes, starts = self._chunk_bytes, self._starts
        (first, skip), after = divmod(offset, chunk_bytes), -(-end // chunk_bytes)
        if starts[after] - starts[first] == min(after * chunk_bytes, self.size) - first * chunk_bytes:
            return self._file.read(starts[first] + skip, end - offset)  # none of these chunks is compressed
        data = b"".join([_cached_chunk(self, number) for number in range(first, after)])
        return data[skip : skip + end - offset]

    def chunk(self, number: int) -> bytes:
        return self._expand(number, self._read(self._starts[number], self._starts[number + 1]))

    def chunk_table(self) -> ChunkTable:
        return ChunkTable(self.size, self._chunk_bytes, self._starts.tobytes(), self._expand)

    def _expand(self, number: int, stored: bytes) -> bytes:
        """Return the original bytes of a stored chunk. Any thread may call this."""
        size = min(self._chunk_bytes, self.size - number * self._chunk_bytes)
        if len(stored) == size:
            return stored
        self.expanded_bytes += size
        try:
            # zstd would allocate whatever size a corrupt frame declares.
            if zstandard.frame_content_size(stored) != size:
                raise self._damaged(f"chunk {number} has the wrong size")
            return _per_thread.decompressor.decompress(stored)
        except zstandard.ZstdError as error:
            raise self._damaged(f"chunk {number}: {error}") from None

    def _read(self, start: int, end: int) -> bytes:
        if len(data := self._file.read(start, end - start)) != end - start:
            raise self._damaged(f"it ends before byte {end}")
        return data

    def _damaged(self, problem: str) -> CorruptPage:
        return CorruptPage(f"read compressed layer {self._name}: {problem}")

    def close(self) -> None:
        self._file.close()


_cached_chunk: Final = lru_cache(_CACHED_CHUNKS)(CompressedFile.chunk)
"""Adjacent blobs are often read in sequence. All files share this cache, because a node has thousands of them."""


class _PerThread(threading.local):
    """Threads cannot share a decompressor."""

    def __init__(self) -> None:
        self.decompressor = zstandard.ZstdDecompressor()


_per_thread: Final = _PerThread()


def original_of(file: Readable, name: str) -> Readable:
    """Return the uncompressed content of a layer file, whether it is compressed or not. Raises CorruptPage, OSError."""
    is_compressed = file.read(0, len(COMPRESSED_PREFIX)) == COMPRESSED_PREFIX
    return CompressedFile(file, name) if is_compressed else file


def chunks_of(offset: int, size: int) -> range:
    """Return the numbers of the chunks in which a new file stores this range of the original."""
    return range(offset // _CHUNK_BYTES, -(-(offset + size) // _CHUNK_BYTES))


def read_chunks(original: Readable, numbers: range) -> dict[int, bytes]:
    """Return the bytes that a new file stores in these chunks. Raises CorruptPage, also for an unreadable range."""
    try:
        data = original.read(numbers.start * _CHUNK_BYTES, len(numbers) * _CHUNK_BYTES)
    except OSError as error:
        raise CorruptPage(f"read a layer from chunk {numbers.start}: {error}") from None
    return {number: data[at * _CHUNK_BYTES : (at + 1) * _CHUNK_BYTES] for at, number in enumerate(numbers)}


class CompressedWriter:
    """Writes a compressed file, chunk by chunk. Its methods raise OSError."""

    def __init__(self, file: File) -> None:
        self._file = file
        self.crc = 0
        """The checksum of the bytes written so far."""
        self.original_crc = 0
        """The checksum of the chunks added so far. The caller verifies it before it uses the file."""
        self._compressor = zstandard.ZstdCompressor(compression_params=_PARAMETERS)
        self._header = _HEADER.pack(COMPRESSED_PREFIX, _CHUNK_BYTES)
        self._table = array("I")
        self._original_size = self._cold = 0
        self._append(self._header)

    def add(self, chunk: bytes, *, is_cold: bool) -> None:
        self.original_crc = extend_checksum(self.original_crc, chunk)
        self._original_size += len(chunk)
        if is_cold:
            self._cold += 1
            chunk = min(chunk, self._compressor.compress(chunk), key=len)
        self._table.append(len(chunk))
        self._append(chunk)

    def finish(self) -> None:
        """Write table and footer. The caller syncs the file."""
        footer = _FOOTER.pack(self._original_size, self.original_crc, self._cold, 0)
        end = self._table.tobytes() + footer[:-_U32]
        self._append(end + checksum(self._header + end).to_bytes(_U32, "little"))

    def _append(self, data: bytes) -> None:
        self._file.append(data)
        self.crc = extend_checksum(self.crc, data)
