"""Appends to the log of one backup, chunk by chunk and span by span.

No state here has to be persistent. After a restart, or after losing a race with another uploader, the
position is read from the backup.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from backup.chunks import LogChunk, decode_chunk
from backup.contents import BackupIndex, ClusterProperties, Completion, LogPosition, Span
from backup.envelope import wrap
from backup.restore_plan import chunks_from
from backup.store import BackupStore
from control_plane.backup.log_fetching import fetch_chunk, is_collected, known_end
from control_plane.backup.log_positions import LogPositions
from control_plane.backup.nodes import BackupNodes
from control_plane.metadata.metadata import Metadata
from control_plane.state.clock_history import ClockHistory
from control_plane.state.event_log import with_warning
from control_plane.state.models.core import Backup
from control_plane.state.volumes.backups import (
    BackupSchedule,
    properties_of,
    used_since_us,
    volumes_to_back_up,
)
from runtime.clock import Clock
from runtime.logs import get_logger
from volume.commit_stamps import wall_us
from volume.errors import (
    CorruptRecord,
    InvalidRequest,
    LsnCollected,
    NotRestorable,
    ObjectExists,
    QuorumLost,
    VolumeBusy,
)
from volume.ids import Lsn, VolumeId
from volume.timeline import Timeline

events = get_logger("control.backup")

_MISSES_MAX: Final = 4
"""Log counts as lost if the nodes lack it in this many consecutive rounds."""

_INDEX_S: Final = 60.0
"""While log is written, the index is read this often, so that a deleted backup is noticed."""


@dataclass(frozen=True, slots=True)
class BackupContext:
    """The dependencies that all uploaders share."""

    metadata: Metadata
    nodes: BackupNodes
    marks: LogPositions
    clock: Clock
    pace: BackupSchedule
    configured: Callable[[], ClusterProperties]
    clock_history: Callable[[], ClockHistory]


@dataclass(slots=True)
class ChainEnd:
    """The current end of a backup's log."""

    span: int
    mark: LogPosition
    commit: LogPosition
    """The last end of a log chunk that is also the end of a commit. A base backup can be taken there."""
    log_bytes: int = 0
    chunks: int = 0
    """These two count from the last base backup."""

    def add(self, chunk: LogChunk) -> None:
        self.mark = chunk.head.end
        if chunk.head.commit_lsn == self.mark.lsn:
            self.commit = self.mark
        self.log_bytes += chunk.size_bytes
        self.chunks += 1


class LogChain:
    """The writer of one backup's log, with its copy of the index."""

    def __init__(self, backup: Backup, archive: BackupStore, context: BackupContext) -> None:
        self._backup = backup
        self._archive = archive
        self._context = context
        self.index = BackupIndex(backup.identity, backup.cluster, 0)
        self.end: ChainEnd | None = None
        self.written_bytes = 0
        self.is_gone = False
        """The backup was deleted, or its disk is not mounted."""
        self._index_s = 0.0
        self._misses = 0

    async def change(self, rule: Callable[[BackupIndex], BackupIndex]) -> BackupIndex:
        try:
            changed = await self._archive.change(self._backup.identity, rule)
        except NotRestorable as error:
            self.is_gone = True
            raise NotRestorable(f"{error} any more; put it back, or choose an empty location") from None
        except InvalidRequest:
            if (await self._archive.index()).identity == self._backup.identity:
                raise
            raise InvalidRequest(
                f"another cluster has taken over {self._archive.url}: choose an empty location"
            ) from None
        self.is_gone = False
        self.index = max(self.index, changed, key=lambda each: each.number)
        self._index_s = self._context.clock.monotonic()
        return changed

    async def change_span(self, number: int, rule: Callable[[Span], Span]) -> None:
        await self.change(
            lambda index: index.with_span(rule(span)) if (span := index.span(number)) else index
        )

    async def advance(self, *, exactly: bool) -> bool:
        """Take the next step. Returns True if the backup then has all that was durable when the step started.

        `exactly` includes the last second's commits, which the segments may not know to be durable yet.
        """
        if self.end is None or self.is_gone:
            await self.change(lambda index: index)
        state = await self._context.metadata.state()
        volumes = volumes_to_back_up(state, self._backup.cluster)
        span = self.index.spans[-1] if self.index.spans else None
        if not volumes or (span is not None and span.volume > volumes[-1]):
            raise self._foreign_log_error()
        if span is None or span.volume not in volumes:
            await self._restart_span(span, volumes[-1])
            return False
        left = state.records[span.volume].left
        if self.end is None or self.end.span != span.number:
            self.end = await self._find_end(span, checked=left is None)
        if (properties := properties_of(state, span.volume, self._context.configured())) != span.properties:
            await self.change_span(span.number, lambda old: replace(old, properties=properties))
        try:
            if left is None:
                await self._write(span, self.end, *await self._target(span, self.end, exactly))
                return True
            await self._finish_span(span, self.end, left[1], volumes[volumes.index(span.volume) + 1])
        except ObjectExists:
            self.end = None
        except (LsnCollected, CorruptRecord, VolumeBusy) as error:
            if await self._is_superseded(self.end) or await self._archive.chunk(span, self.end.mark.lsn):
                self.end, self._misses = None, 0  # the nodes have dropped this log because it is backed up
                return False
            # No writer will ever make the end of a volume durable after the cluster has left it.
            self._misses += left is not None or not isinstance(error, VolumeBusy)
            if self._misses < _MISSES_MAX:
                raise
            events.warning("backup.gap", cluster=self._backup.cluster, reason=str(error))
            await self._restart_span(span, volumes[-1])
            await self._warn_of_gap()
        return False

    async def record_completion(self, time_s: float) -> None:
        """Store that the log has every commit up to this time, at which an exact step has started."""
        if (end := self.end) and not await self._is_superseded(end):
            record = wrap(Completion(end.commit.lsn, int(1e6 * time_s)))
            await self._archive.objects.put(self.index.spans[-1].completion_name, record, replace=True)

    async def _warn_of_gap(self) -> None:
        cluster, context = self._backup.cluster, self._context
        message = (
            f"The backup of {cluster} has a gap, because the storage nodes no longer had log that was not uploaded."
            " Check their free space, and `sixfold backups show`."
        )
        await context.metadata.change(with_warning, cluster, context.clock.now(), message)

    async def _target(self, span: Span, end: ChainEnd, exactly: bool) -> tuple[Lsn, Timeline]:
        if not exactly:
            vdl, scl, timeline = await known_end(self._context.nodes, span.volume, end.mark)
            # A writer that has stopped never reports its last commit as durable.
            if vdl <= end.mark.lsn < scl:
                with suppress(QuorumLost, VolumeBusy):
                    return await self._target(span, end, exactly=True)
            return vdl, timeline
        newest = await self._context.marks.newest(span.volume)
        return newest.lsn, newest.timeline

    async def _write(self, span: Span, end: ChainEnd, vdl: Lsn, timeline: Timeline) -> None:
        context = self._context
        while end.mark.lsn < vdl:
            if context.clock.monotonic() - self._index_s > _INDEX_S:
                await self.change(lambda index: index)
            name = span.chunk_name(end.mark.lsn)
            data = await fetch_chunk(
                context.nodes, span.volume, end.mark, vdl, timeline, context.pace.chunk_bytes
            )
            await self._archive.objects.put(name, data)
            if await self._is_superseded(end):
                raise ObjectExists(f"write {name}: its name was free only because retention had deleted it")
            end.add(decode_chunk(name, data))
            self.written_bytes += len(data)
            self._misses = 0

    async def _is_superseded(self, end: ChainEnd) -> bool:
        """Has another uploader started a later span, or stored a later base backup?"""
        if not await self._archive.is_newest(self.index):
            await self.change(lambda index: index)
        span = self.index.spans[-1]
        return span.number != end.span or any(base.lsn > end.mark.lsn for base in span.bases[-1:])

    async def _find_end(self, span: Span, *, checked: bool) -> ChainEnd:
        start = (await self._archive.base(span.bases[-1])).mark if span.bases else span.start
        end = ChainEnd(span.number, start, start)
        async for chunk in chunks_from(self._archive, span, start.lsn):
            end.add(chunk)
        if (
            checked
            and end.commit.time_us != span.since_us  # that time may be a placeholder for a fork's origin
            and await self._context.marks.contradicts(span.volume, end.commit)
            and not await is_collected(self._context.nodes, span.volume, end.commit)
        ):
            raise self._foreign_log_error()
        return end

    def _foreign_log_error(self) -> InvalidRequest:
        return InvalidRequest(
            f"{self._archive.url} has commits that {self._backup.cluster} does not have. If this data"
            " directory is a copy of another one, back it up to an empty location"
        )

    async def _finish_span(self, span: Span, end: ChainEnd, until_s: float, following: VolumeId) -> None:
        """After a backtrack, complete the old volume's log, and start a new span at the fork's origin."""
        since_us = round(1e6 * until_s)
        await self._write(span, end, *await self._target(span, end, exactly=True))
        start = await self._context.marks.origin(following, since_us)
        await self._start_span(span, following, since_us, start, whole=True)

    async def _restart_span(self, last: Span | None, volume: VolumeId) -> None:
        start = await self._context.marks.newest(volume)
        used_us = used_since_us(await self._context.metadata.state(), self._backup.cluster, volume)
        await self._start_span(last, volume, max(wall_us(start.time_us) - 1, used_us), start, whole=False)

    async def _start_span(
        self, last: Span | None, volume: VolumeId, since_us: int, start: LogPosition, *, whole: bool
    ) -> None:
        properties = properties_of(await self._context.metadata.state(), volume, self._context.configured())
        span = Span(last.number + 1 if last else 1, volume, since_us, start, properties)

        def add(index: BackupIndex) -> BackupIndex:
            if not index.spans:
                return index.with_span(span)
            if index.spans[-1].number >= span.number:  # another uploader has won the race
                return index
            return index.with_span(replace(index.spans[-1], whole=whole)).with_span(span)

        await self.change(add)
        self._misses = 0
        events.info("backup.span", cluster=self._backup.cluster, volume=volume, lsn=start.lsn)
