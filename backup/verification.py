"""Verifies a backup: reads back everything that its index refers to, and lists what is corrupt or missing."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from backup.chunks import LogChunk
from backup.contents import PART_BYTES, BackupIndex, BackupLayer, BaseBackupEntry, LogPosition, Span
from backup.locks import RENEW_S, acquire
from backup.restore_plan import chunks_from
from backup.store import BackupStore
from runtime.loops import cancel_and_wait
from volume.errors import ArchiveDamaged, CorruptRecord, UnknownFormat
from volume.ids import GroupId, Lsn
from volume.page import extend_checksum
from volume.redo_record import HEADER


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
        self._marks: dict[BaseBackupEntry, LogPosition] = {}
        self._layers: set[str] = set()

    async def run_with_lock(self, holder: str, now: Callable[[], float]) -> VerificationResult:
        """Verify the newest index under a retention lock, which the caller releases."""
        reading = asyncio.create_task(self.run(await acquire(self._archive, holder, now())))
        try:
            while not (await asyncio.wait([reading], timeout=RENEW_S))[0]:
                await acquire(self._archive, holder, now())
            return reading.result()
        finally:
            await cancel_and_wait(reading)

    async def run(self, index: BackupIndex) -> VerificationResult:
        """Verify all base backups and the log. Raises StoreUnavailable."""
        for entry in index.bases:
            with self._recording_errors(entry.name):
                await self._read_base(entry)
        for span in index.spans:
            marks = [self._marks[entry] for entry in span.bases if entry in self._marks]
            while marks:  # after corruption, continue at the next base backup
                with self._recording_errors(span.folder):
                    await self._read_log(span, marks.pop(0), marks)
        return self.found

    async def _count(self, size_bytes: int) -> None:
        self.found.size_bytes += size_bytes
        if self._on_read:
            await self._on_read(size_bytes)

    @contextmanager
    def _recording_errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except (ArchiveDamaged, UnknownFormat) as error:
            self.found.problems.append(str(error))
        except CorruptRecord as error:
            self.found.problems.append(f"read {name}: {error}")

    async def _read_base(self, entry: BaseBackupEntry) -> None:
        base = await self._archive.base(entry)
        if base.mark.lsn != entry.lsn:
            raise ArchiveDamaged(f"read {entry.name}: it has the content of another base backup")
        self._marks[entry] = base.mark
        self.found.bases += 1
        for layer in (each for layers in base.layers for each in layers if each.name not in self._layers):
            self._layers.add(layer.name)
            with self._recording_errors(layer.name):
                await self._read_layer(layer)

    async def _read_layer(self, layer: BackupLayer) -> None:
        crc = 0
        for offset in range(0, layer.size_bytes, PART_BYTES):
            data = await self._archive.layer_bytes(layer, offset, PART_BYTES)
            crc = extend_checksum(crc, data)
            await self._count(len(data))
        if crc != layer.crc:
            raise ArchiveDamaged(f"read {layer.name}: it is corrupt (checksum mismatch)")
        self.found.layers += 1

    async def _read_log(self, span: Span, mark: LogPosition, ahead: list[LogPosition]) -> None:
        """Verify the chain of log chunks from `mark` on.

        Each base backup that it reaches is removed from `ahead`.
        """
        async for chunk in chunks_from(self._archive, span, mark.lsn):
            with self._recording_errors(chunk.name):
                await self._read_chunk(mark, chunk)
            mark = chunk.head.end
            if ahead and ahead[0].lsn == mark.lsn:
                del ahead[0]
        self.ends[span.number] = mark.lsn

    async def _read_chunk(self, before: LogPosition, chunk: LogChunk) -> None:
        """Verify that each group's records are contiguous, and that together they cover every valid LSN."""
        end, sections, count = chunk.head.end, chunk.sections, 0
        gap = ArchiveDamaged(f"read {chunk.name}: its records do not continue the log")
        for group in map(GroupId, range(len(end.ends))):
            last = before.end_of(group)
            for _, record in await self._archive.records(sections[group]) if group in sections else ():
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
