"""Verifies a backup: reads back everything that its index refers to, and lists what is corrupt or missing.

That can take days, so it takes no retention lock. An object that pruning has dropped meanwhile is skipped.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from backup.chunks import LogChunk
from backup.contents import PART_BYTES, BackupIndex, BackupLayer, BaseBackupEntry, LogPosition, Span
from backup.restore_plan import chunks_from
from backup.retention import is_obsolete
from backup.store import BackupStore
from volume.errors import ArchiveDamaged, CorruptRecord, UnknownFormat
from volume.ids import LSN_ZERO, GroupId, Lsn
from volume.page import extend_checksum
from volume.redo_record import HEADER

_DAMAGE: Final = (ArchiveDamaged, UnknownFormat, CorruptRecord)


@dataclass(slots=True)
class VerificationResult:
    """The result of a verification: what was read, and the problems found."""

    bases: int = 0
    layers: int = 0
    pieces: int = 0
    size_bytes: int = 0
    problems: list[str] = field(default_factory=list)


class BackupVerifier:
    """One verification run over a backup."""

    def __init__(self, archive: BackupStore, on_read: Callable[[int], Awaitable[None]] | None = None) -> None:
        """`on_read` is awaited with the size of each layer part and log chunk that was read."""
        self.found = VerificationResult()
        self.ends: dict[int, Lsn] = {}
        """By span: the end of its log."""
        self._on_read = on_read
        self._archive = archive
        self._index = BackupIndex("", "")
        """The newest one that was read."""
        self._marks: dict[BaseBackupEntry, LogPosition | None] = {}
        """None for a base backup that cannot be read."""
        self._layers: set[str] = set()

    async def run(self, index: BackupIndex) -> VerificationResult:
        """Verify all base backups and the log. Raises StoreUnavailable."""
        self._index = index
        for entry in index.bases:
            await self._read_base(entry)
        for number in (span.number for span in index.spans):
            lsn: Lsn | None = LSN_ZERO
            while lsn is not None and (span := self._index.span(number)):
                if (first := next((each for each in span.bases if each.lsn >= lsn), None)) is None:
                    break
                mark = await self._read_base(first)
                lsn = await self._read_log(span, mark) if mark else Lsn(first.lsn + 1)
        return self.found

    async def _count(self, size_bytes: int) -> None:
        self.found.size_bytes += size_bytes
        if self._on_read:
            await self._on_read(size_bytes)

    async def _newest_index(self) -> BackupIndex:
        if not await self._archive.is_newest(self._index):
            self._index = await self._archive.index()
        return self._index

    def _record(self, name: str, error: Exception) -> None:
        self.found.problems.append(
            f"read {name}: {error}" if isinstance(error, CorruptRecord) else str(error)
        )

    async def _read_base(self, entry: BaseBackupEntry) -> LogPosition | None:
        """Verify a base backup and its layers, once. Returns its position."""
        if entry in self._marks:
            return self._marks[entry]
        self._marks[entry] = None
        try:
            base = await self._archive.base(entry)
            if base.mark.lsn != entry.lsn:
                raise ArchiveDamaged(f"read {entry.name}: it has the content of another base backup")
        except _DAMAGE as error:
            if entry in (await self._newest_index()).bases:
                self._record(entry.name, error)
            return None
        self._marks[entry] = base.mark
        for layer in (each for layers in base.layers for each in layers if each.name not in self._layers):
            try:
                await self._read_layer(layer)
            except _DAMAGE as error:
                if entry not in (await self._newest_index()).bases:
                    return base.mark
                self._record(layer.name, error)
            self._layers.add(layer.name)
        self.found.bases += 1
        return base.mark

    async def _read_layer(self, layer: BackupLayer) -> None:
        crc = 0
        for offset in range(0, layer.size_bytes, PART_BYTES):
            data = await self._archive.layer_bytes(layer, offset, PART_BYTES)
            crc = extend_checksum(crc, data)
            await self._count(len(data))
        if crc != layer.crc:
            raise ArchiveDamaged(f"read {layer.name}: it is corrupt (checksum mismatch)")
        self.found.layers += 1

    async def _read_log(self, span: Span, mark: LogPosition) -> Lsn | None:
        """Verify the chain of log chunks from `mark` on.

        If it is interrupted, returns an LSN. The next base backup from there on continues it.
        """
        failure = None
        try:
            async for chunk in chunks_from(self._archive, span, mark.lsn):
                try:
                    await self._read_chunk(mark, chunk)
                except _DAMAGE as error:
                    if is_obsolete(await self._newest_index(), chunk.name):
                        break
                    self._record(chunk.name, error)
                mark = chunk.head.end
        except _DAMAGE as error:
            failure = error
        if is_obsolete(index := await self._newest_index(), span.chunk_name(mark.lsn)):
            bases = now.bases if (now := index.span(span.number)) else ()
            return max((each.lsn for each in bases if each.lsn <= mark.lsn), default=LSN_ZERO)
        if failure:
            self._record(span.folder, failure)
            return Lsn(mark.lsn + 1)
        self.ends[span.number] = mark.lsn
        return None

    async def _read_chunk(self, before: LogPosition, chunk: LogChunk) -> None:
        """Verify that each group's records are contiguous, and that together they cover every valid LSN."""
        end, sections, count = chunk.head.end, chunk.sections, 0
        gap = ArchiveDamaged(f"read {chunk.name}: its records do not continue the log")
        for group in map(GroupId, range(len(end.ends))):
            last = before.end_of(group)
            if group in sections:
                async for batch in self._archive.record_batches(sections[group]):
                    for _, record in batch:
                        lsn, previous = HEADER.unpack_from(record)[:2]
                        if previous != last:
                            raise gap
                        last, count = lsn, count + 1
            if last != end.end_of(group):
                raise gap
        if count != sum(high - low + 1 for low, high in end.timeline.kept(Lsn(before.lsn + 1), end.lsn)):
            raise gap
        self.found.pieces += 1
        await self._count(chunk.size_bytes)
