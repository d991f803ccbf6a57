"""Keeps one cluster's backup up to date.

One task writes the log and another the base backups, so a long upload does not delay the log.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from backup.contents import BackupIndex, BaseBackupEntry, LogPosition, Span, next_completion_s
from backup.restore_plan import earliest_us
from backup.store import BackupStore
from control_plane.backup.base_backup import BaseCopier
from control_plane.backup.log_chain import BackupContext, ChainEnd, LogChain
from control_plane.state.models.core import Backup
from control_plane.state.volumes.backups import record_backed_up, volumes_to_back_up
from runtime.logs import get_logger
from runtime.loops import Signal, run_loop
from volume.commit_stamps import wall_us
from volume.errors import LsnCollected, QuorumLost, VolumeBusy, VolumeError
from volume.ids import LSN_ZERO, Lsn, VolumeId

events = get_logger("control.backup")

_STEPS_MAX: Final = 8


class Uploader:
    """The uploader of one cluster's log and base backups."""

    def __init__(self, backup: Backup, archive: BackupStore, context: BackupContext) -> None:
        self.backup: Final = backup
        self.archive: Final = archive
        self.log: Final = LogChain(backup, archive, context)
        self.change: Final = self.log.change
        self.bases: Final = BaseCopier(archive, context.nodes, context.clock, backup.bytes_per_s)
        self.copying: Final = asyncio.Lock()
        """Held while layers are written that the index does not refer to yet."""
        self.errors: Final[dict[str, str]] = {}
        """By task: why its last round has failed."""
        self.current_at_s = 0.0
        """The backup has all that was durable at this time; 0 before the first round."""
        self._context = context
        self._writing = asyncio.Lock()
        self._taking_base = asyncio.Lock()
        self._round_ended = Signal()
        self._round_bytes = 0
        self._recorded_s = 0.0
        self._last_base_s = context.clock.monotonic()
        self._base_at: tuple[VolumeId, Lsn] | None = None
        self._found_bytes: int | None = None

    @property
    def index(self) -> BackupIndex:
        return self.log.index

    @property
    def earliest_us(self) -> int:
        """The earliest restorable time; 0 if there is none."""
        return next((earliest_us(it) for it in self.index.spans if it.bases and not self.log.is_gone), 0)

    @property
    def size_bytes(self) -> int:
        return (self._found_bytes or 0) + self.log.written_bytes + self.bases.written_bytes

    async def measure(self) -> None:
        """Measure the backup's size from a listing. Later uploads are added to it."""
        self.note_size(sum([sum(page.values()) async for page in self.archive.objects.listing()]))

    def note_size(self, size_bytes: int) -> None:
        self._found_bytes = size_bytes - self.log.written_bytes - self.bases.written_bytes

    def floor(self, volume: VolumeId) -> Lsn:
        """Return the LSN from which this backup needs the volume's history; 0 if unknown."""
        end, span = self.log.end, self.index.spans[-1] if self.index.spans else None
        if end is None or span is None or (span.number, span.volume) != (end.span, volume):
            return LSN_ZERO
        if not span.bases:
            return span.start.lsn
        return self._base_at[1] if self._base_at and self._base_at[0] == volume else end.commit.lsn

    async def run(self) -> None:
        """Upload log and base backups until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._base_backup_loop())
            await run_loop(self._upload_log, self._context.pace.round_s)

    async def _upload_log(self) -> None:
        await self.attempt("log", self._keep_current)
        self._round_ended.set()

    async def _keep_current(self) -> None:
        await self.catch_up()
        if self._round_bytes or self.log.end is None:
            return
        due_s = next_completion_s(wall_us(self.log.end.commit.time_us) / 1e6, self._recorded_s)
        if not self._recorded_s <= self._context.clock.now() < due_s:
            with suppress(QuorumLost, VolumeBusy):  # the end of the log is not known now
                await self.catch_up(exactly=True)

    async def complete(self) -> None:
        """Return once every commit that is acknowledged now can be restored."""
        await self.catch_up(exactly=True)
        if not self.index.spans[-1].bases:
            async with self._taking_base:
                await self._take_due_base_backups()
        if not self.index.spans[-1].bases:
            raise VolumeBusy(f"the first base backup of {self.backup.cluster} is not complete")

    async def catch_up(self, *, exactly: bool = False) -> None:
        """Write the log that is known to be durable. If there is none, the object store gets no request.

        `exactly` writes every acknowledged commit, and records that the backup is complete up to now.
        """
        async with self._writing:
            before = self.log.written_bytes
            for _ in range(_STEPS_MAX):
                began_s = self._context.clock.now()
                if await self.log.advance(exactly=exactly):
                    self.current_at_s, self._round_bytes = began_s, self.log.written_bytes - before
                    if exactly:
                        await self.log.record_completion(began_s)
                        self._recorded_s = began_s
                    return
            raise VolumeBusy(f"another control plane is also writing to {self.archive.url}")

    async def _base_backup_loop(self) -> None:
        while await self._round_ended.wait():
            async with self._taking_base:
                await self.attempt("base", self._take_due_base_backups)

    async def update_base_backup(self) -> None:
        """Make sure that the newest base backup has all commits that are acknowledged now."""
        async with self._taking_base:
            await self.catch_up(exactly=True)
            end, span = self.log.end, self.index.spans[-1]
            if end is None or end.span != span.number or not span.bases:
                raise VolumeBusy(f"the first base backup of {self.backup.cluster} is not complete")
            await self._take_base_backup_at_end(span, end)

    async def _take_due_base_backups(self) -> None:
        metadata, cluster = self._context.metadata, self.backup.cluster
        volumes = volumes_to_back_up(await metadata.state(), cluster)
        end, spans = self.log.end, self.index.spans
        if end is None or end.span != spans[-1].number:
            return
        *earlier, span = spans
        since_s = self._context.clock.monotonic() - self._last_base_s
        if not span.bases:
            try:
                await self._take_base_backup(span, span.start)
            except LsnCollected:
                await self._take_base_backup(span, end.commit)
        elif self._context.pace.wants_base(end.log_bytes, end.chunks, self._round_bytes, since_s):
            await self._take_base_backup_at_end(span, end)
        for each in earlier:
            if each.whole and not each.bases and each.volume in volumes:
                with suppress(LsnCollected):
                    await self._take_base_backup(each, each.start)
        if len(volumes) > 1:
            await metadata.change(lambda state: record_backed_up(state, cluster, span.volume))
        if self._found_bytes is None:
            await self.measure()

    async def _take_base_backup_at_end(self, span: Span, end: ChainEnd) -> None:
        log_bytes, chunks = end.log_bytes, end.chunks
        if end.commit.lsn > span.bases[-1].lsn:
            await self._take_base_backup(span, end.commit)
        end.log_bytes, end.chunks = end.log_bytes - log_bytes, end.chunks - chunks

    async def _take_base_backup(self, span: Span, mark: LogPosition) -> None:
        self._base_at, before = (span.volume, mark.lsn), self.bases.written_bytes
        try:
            await self.store_base(span.volume, mark, partial(_with_base, span.number))
        finally:
            self._base_at = None
        self._last_base_s = self._context.clock.monotonic()
        events.info(
            "backup.base", cluster=self.backup.cluster, lsn=mark.lsn, bytes=self.bases.written_bytes - before
        )

    async def store_base(
        self,
        volume: VolumeId,
        mark: LogPosition,
        add_to_index: Callable[[BackupIndex, BaseBackupEntry], BackupIndex],
    ) -> None:
        """Upload a base backup, and add it to the index with `add_to_index`."""

        def rule(index: BackupIndex) -> BackupIndex:
            if index.generation != began.generation:  # its layers may be deleted
                raise VolumeBusy("another process pruned the backup, so the base backup restarts")
            return add_to_index(index, entry)

        async with self.copying:
            began = await self.change(lambda index: index)
            entry = await self.bases.copy(volume, mark, began)
            await self.change(rule)

    async def attempt(self, task: str, work: Callable[[], Awaitable[None]]) -> None:
        """Run one round of a task. If it fails, `status` says why."""
        try:
            await work()
        except VolumeError as error:
            if task not in self.errors:
                events.warning("backup.held", cluster=self.backup.cluster, task=task, reason=str(error))
            self.errors[task] = str(error)
        else:
            if self.errors.pop(task, None):
                events.info("backup.goes_on", cluster=self.backup.cluster, task=task)


def _with_base(number: int, index: BackupIndex, entry: BaseBackupEntry) -> BackupIndex:
    span = index.span(number)
    if span is None or (span.bases and span.bases[-1].lsn >= entry.lsn):
        return index
    return index.with_span(replace(span, bases=(*span.bases, entry)))
