"""A piece holds every record that counts in a range of LSNs, of all groups, and no others. All of them are durable. Pure.

Its head comes first, in an envelope; then the frames of each group. Only the frames' records count: volume, epoch and VDL
in their headers are those of another time.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from archive.contents import Mark
from archive.envelope import unwrap, wrap, wrapped_size
from volume.errors import ArchiveDamaged
from volume.frame import HEADER_SIZE, split_frames
from volume.ids import GroupId, Lsn, PageNumber
from volume.page import checksum
from volume.redo_record import split_records


@dataclass(frozen=True, slots=True)
class PieceHead:
    after: Lsn
    end: Mark
    """The next piece begins here, which may be within a commit."""
    commit_lsn: Lsn
    """The last commit that ends in this piece; 0 if none does."""
    sections: tuple[tuple[int, int], ...]
    """By group: the size and the checksum of its frames."""


@dataclass(frozen=True, slots=True)
class Section:
    """Where a group's frames lie in a piece."""

    name: str
    offset: int
    size: int
    crc: int

    def records(self, data: bytes) -> Iterator[tuple[PageNumber, bytes]]:
        """Check the section's bytes, and yield each record's page and bytes. Raises ArchiveDamaged."""
        if len(data) != self.size or checksum(data) != self.crc:
            raise ArchiveDamaged(f"read {self.name}: its log is corrupt (checksum mismatch)")
        for _, frame in split_frames(data):
            yield from split_records(frame, HEADER_SIZE)


@dataclass(frozen=True, slots=True)
class Piece:
    name: str
    head: PieceHead
    head_bytes: int

    @property
    def sections(self) -> dict[GroupId, Section]:
        """Of the groups that have log here."""
        found, offset = {}, self.head_bytes
        for group, (size, crc) in enumerate(self.head.sections):
            if size:
                found[GroupId(group)] = Section(self.name, offset, size, crc)
            offset += size
        return found

    @property
    def size_bytes(self) -> int:
        return self.head_bytes + sum(size for size, _ in self.head.sections)


def encode_piece(after: Lsn, end: Mark, commit_lsn: Lsn, frames: Sequence[bytes]) -> bytes:
    """`frames`: by group."""
    head = PieceHead(after, end, commit_lsn, tuple((len(each), checksum(each)) for each in frames))
    return b"".join((wrap(head), *frames))


def decode_piece(name: str, data: bytes) -> Piece:
    """`data`: at least the head. Raises ArchiveDamaged, UnknownFormat."""
    head = unwrap(PieceHead, data, name)
    if not name.endswith(f"/{head.after:016x}") or head.end.lsn <= head.after:
        raise ArchiveDamaged(f"read {name}: it contains another part of the log")
    return Piece(name, head, wrapped_size(data, name))
