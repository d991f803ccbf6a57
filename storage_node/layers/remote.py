"""A remote layer belongs to a restored segment, and its file is still in the backup.

Reads never block. A read that lacks bytes raises ChunksMissing, and its caller fetches them (backup_reads.py) and
retries.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from backup.contents import BackupLayer
from storage_node.layers.layer_file import LayerReader
from volume.errors import ArchiveDamaged, VolumeError
from volume.limits import KIB

CHUNK_BYTES: Final = 256 * KIB
"""An object store sends this much in about the same time as one page."""


@dataclass(frozen=True, slots=True)
class RemoteLayer:
    """The location and the metadata of a layer in a backup."""

    url: str
    layer: BackupLayer

    def damaged(self, problem: str) -> ArchiveDamaged:
        return ArchiveDamaged(f"the backup at {self.url} is damaged: {self.layer.name}: {problem}")


@dataclass(eq=False)
class Chunk:
    """The fetched bytes of one chunk, in an object that can be weakly referenced."""

    data: bytes


class RemoteFile:
    """A `Readable` for a remote layer. It reads from the layer's head and tail in the metadata, and from fetched chunks."""

    number = 0

    def __init__(self, source: RemoteLayer) -> None:
        self.source: Final = source
        self.size = source.layer.size_bytes
        self.chunks = WeakValueDictionary[int, Chunk]()
        """The fetched chunks. Each stays while the node's cache or a waiting read references it."""

    def need(self, offset: int, size: int) -> list[Chunk]:
        """Return the chunks of this range. Raises ChunksMissing."""
        numbers = range(offset // CHUNK_BYTES, -(-min(offset + size, self.size) // CHUNK_BYTES))
        if any(number not in self.chunks for number in numbers):
            raise ChunksMissing([ChunkId(self, number) for number in numbers])
        return [self.chunks[number] for number in numbers]

    def read(self, offset: int, size: int) -> bytes:
        head, tail = self.source.layer.head, self.source.layer.tail
        if offset + size <= len(head):
            return head[offset : offset + size]
        if (within := offset - (self.size - len(tail))) >= 0:
            return tail[within : within + size]
        within = offset % CHUNK_BYTES
        return b"".join([chunk.data for chunk in self.need(offset, size)])[within : within + size]

    def close(self) -> None:
        pass


class ChunkId(NamedTuple):
    """Identifies one chunk of a remote file."""

    file: RemoteFile
    number: int


class ChunksMissing(VolumeError):
    """A read needs chunks that must first be fetched from the backup."""

    def __init__(self, chunks: Sequence[ChunkId]) -> None:
        super().__init__(f"read {chunks[0].file.source.layer.name}: it is still in the backup")
        self.chunks: Final = chunks


class RemoteReader(LayerReader):
    """A LayerReader for a remote layer, which attributes corruption to the backup."""

    file: RemoteFile

    def damage(self, problem: str) -> VolumeError:
        """Drop the fetched chunks. The segment stays healthy: its peers use the same backup, and a refetch may succeed."""
        self.file.chunks.clear()
        return self.file.source.damaged(problem)
