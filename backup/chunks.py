"""The format of a log chunk: exactly the valid records of all groups in a range of durable LSNs. Pure.

The header comes first, in an envelope, and then the frames of each group. Only the frames' records matter:
the volume, epoch and VDL in the frame headers are stale.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from backup.contents import LogPosition
from backup.envelope import unwrap, wrap, wrapped_size
from volume.errors import ArchiveDamaged
from volume.frame import HEADER_SIZE, split_frames
from volume.ids import GroupId, Lsn, PageNumber
from volume.page import checksum
from volume.redo_record import split_records


@dataclass(frozen=True, slots=True)
class ChunkHeader:
    """The header of a log chunk."""

    after: Lsn
    end: LogPosition
    """The next chunk starts here, which may be within a commit."""
    commit_lsn: Lsn
    """The last commit that ends in this chunk; 0 if none does."""
    sections: tuple[tuple[int, int], ...]
    """By group: the size and the checksum of its frames."""


@dataclass(frozen=True, slots=True)
class Section:
    """The location of one group's frames in a log chunk."""

    name: str
    offset: int
    size: int
    crc: int

    def checked(self, data: bytes) -> bytes:
        """Return the section's bytes if they are intact. Raises ArchiveDamaged."""
        if len(data) != self.size or checksum(data) != self.crc:
            raise ArchiveDamaged(f"read {self.name}: its log is corrupt (checksum mismatch)")
        return data

    def records(self, data: bytes) -> Iterator[tuple[PageNumber, bytes]]:
        """Check the section's bytes, and yield each record's page and bytes. Raises ArchiveDamaged."""
        for _, frame in split_frames(self.checked(data)):
            yield from split_records(frame, HEADER_SIZE)


@dataclass(frozen=True)
class LogChunk:
    """A stored log chunk: its name and its decoded header."""

    name: str
    head: ChunkHeader
    head_bytes: int

    @cached_property
    def sections(self) -> dict[GroupId, Section]:
        """The sections of the groups that have log in this chunk."""
        found, offset = {}, self.head_bytes
        for group, (size, crc) in enumerate(self.head.sections):
            if size:
                found[GroupId(group)] = Section(self.name, offset, size, crc)
            offset += size
        return found

    @property
    def size_bytes(self) -> int:
        return self.head_bytes + sum(size for size, _ in self.head.sections)


def encode_chunk(after: Lsn, end: LogPosition, commit_lsn: Lsn, frames: Sequence[bytes]) -> bytes:
    """Encode a log chunk. `frames` has one entry for each group."""
    head = ChunkHeader(
        after, end, commit_lsn, tuple((len(each), checksum(each)) if each else (0, 0) for each in frames)
    )
    return b"".join((wrap(head), *frames))


def decode_chunk(name: str, data: bytes) -> LogChunk:
    """Decode a log chunk's header, which `data` must contain. Raises ArchiveDamaged or UnknownFormat."""
    head = unwrap(ChunkHeader, data, name)
    if not name.endswith(f"/{head.after:016x}") or head.end.lsn <= head.after:
        raise ArchiveDamaged(f"read {name}: it contains another part of the log")
    return LogChunk(name, head, wrapped_size(data, name))
