"""Builds restore plans: the objects needed for a point in time, for the backup's end, or for a snapshot."""

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property, partial
from typing import Final

from backup.chunks import LogChunk, Section
from backup.contents import (
    BackupIndex,
    BackupLayer,
    BackupSnapshot,
    BaseBackup,
    ClusterProperties,
    LogPosition,
    Span,
    next_completion_s,
)
from backup.store import BackupStore
from runtime.time_search import stamp_at, utc_text
from volume.commit_stamps import JUMP_US, Neighbors, period_of, wall_us
from volume.errors import ArchiveDamaged, InvalidRequest, NotRestorable
from volume.ids import Epoch, GroupId, Lsn
from volume.redo_record import Commit, commit_of, lsn_of
from volume.timeline import Timeline

_END_US: Final = 2**63 - 1
_HEADS_AT_ONCE: Final = 16
_LSN_GAP: Final = 1 << 40
"""As after a fork, the restored volume's own log starts far above its source's."""


@dataclass(frozen=True, slots=True)
class GroupRestorePlan:
    """The restore plan of one group: its layers, plus the sections' records in (complete, end]."""

    layers: tuple[BackupLayer, ...]
    complete: Lsn
    """As in BaseBackup: it may be annulled, or above `end`."""
    end: Lsn
    sections: tuple[Section, ...]


@dataclass(frozen=True)
class RestorePlan:
    """A restore plan: a base backup, and the log chunks from there to the restore point."""

    mark: LogPosition
    """The restore point: the last commit that is restored."""
    properties: ClusterProperties
    base: BaseBackup
    chunks: tuple[LogChunk, ...] = ()
    is_end: bool = False
    """The backup has no later commit."""

    @property
    def groups(self) -> list[GroupId]:
        return [GroupId(group) for group in range(len(self.mark.ends))]

    @cached_property
    def timeline(self) -> Timeline:
        """The restored volume's first timeline, which annuls everything above the restore point."""
        lsn, old = self.mark.lsn, self.mark.timeline
        top = max([lsn, *map(self.base.complete, self.groups), *(up_to for _, up_to in old.annulled)])
        return old.annul(Epoch(old.epoch + 1), lsn, Lsn(top + _LSN_GAP))

    def of_group(self, group: GroupId) -> GroupRestorePlan:
        complete, end = self.base.complete(group), self.mark.end_of(group)
        needed = (
            [each for each in self.chunks if complete < each.head.end.end_of(group)] if complete < end else []
        )
        sections = tuple(section for each in needed if (section := each.sections.get(group)))
        return GroupRestorePlan(self.base.layers_of(group), complete, end, sections)


async def plan_snapshot_restore(archive: BackupStore, index: BackupIndex, name: str) -> RestorePlan:
    """Plan the restore of a snapshot. Raises NotRestorable."""
    snapshot = find_snapshot(archive, index, name)
    base = await archive.base(snapshot.base)
    return RestorePlan(base.mark, snapshot.properties, base)


def find_snapshot(archive: BackupStore, index: BackupIndex, name: str) -> BackupSnapshot:
    """Return the snapshot with this name. Raises NotRestorable."""
    for snapshot in index.snapshots:
        if snapshot.name == name:
            return snapshot
    kept = ", ".join(each.name for each in index.snapshots) or "none"
    raise NotRestorable(f"{archive.url} has no snapshot named {name!r}; it has: {kept}")


async def plan_restore(
    archive: BackupStore, index: BackupIndex, time_us: int | None = None, now_us: int = _END_US
) -> RestorePlan:
    """Plan a restore to the last commit up to that time, in the volume that clients used then.

    Without a time, the restore point is the backup's last commit. `now_us` shows which commits are dated in
    the future. Raises NotRestorable or ArchiveDamaged.
    """
    usable = [span for span in index.spans if span.bases]
    if not usable:
        raise NotRestorable(
            f"the backup at {archive.url} is not restorable yet: its first base backup is not complete"
        )
    span, until_us = (
        (usable[-1], _END_US) if time_us is None else await _locate(archive, index, time_us, now_us)
    )
    base = await archive.base([each for each in span.bases if each.time_us <= until_us][-1])
    chunks = [chunk async for chunk in chunks_from(archive, span, base.mark.lsn, until_us)]
    is_last = not chunks or chunks[-1].head.end.time_us <= until_us
    mark = await _last_commit(archive, base.mark, chunks, until_us)
    if time_us is not None and is_last and not span.whole:
        await _check_complete(archive, index, span, mark, time_us)
    needed = tuple(each for each in chunks if each.head.after < mark.lsn)
    is_end = is_last and (time_us is None or span == index.spans[-1])
    return RestorePlan(mark, span.properties, base, needed, is_end)


async def _check_complete(
    archive: BackupStore, index: BackupIndex, span: Span, last: LogPosition, time_us: int
) -> None:
    """Raise NotRestorable unless the span's last commit is known to have been the cluster's last at that time."""
    known, until_us = await archive.completion(span), wall_us(last.time_us)
    if known and known.lsn == last.lsn:
        until_us = max(until_us, known.time_us)
    if time_us <= until_us:
        return
    until = f"'{utc_text(until_us)}'; that time is restorable"
    if span != index.spans[-1]:
        raise NotRestorable(
            f"the backup at {archive.url} has a gap after {until}, and {_next_time(index, time_us)}"
        )
    error = NotRestorable(
        f"the backup at {archive.url} is complete only up to {until}. If its cluster still runs, later times"
        " become restorable within a minute"
    )
    error.expected_s = next_completion_s(wall_us(last.time_us) / 1e6, until_us / 1e6)
    raise error


def _next_time(index: BackupIndex, time_us: int) -> str:
    later = [earliest_us(span) for span in index.spans if span.bases and earliest_us(span) > time_us]
    return (
        f"the next restorable time is {_text(later[0] + 999999)}" if later else "no later time is restorable"
    )


def earliest_us(span: Span) -> int:
    """Return the earliest restorable time of a span that has a base backup."""
    return max(span.since_us + 1, wall_us(span.bases[0].time_us))


async def _locate(archive: BackupStore, index: BackupIndex, time_us: int, now_us: int) -> tuple[Span, int]:
    """Return the span that covers the time, and the commit stamp that the time maps to there."""
    until_us = now_us
    for span in reversed(index.spans):
        if span.since_us < time_us:
            if span.bases and (stamp := await _stamp_in(archive, span, time_us, until_us)):
                return span, stamp
            break
        if span.bases and time_us < span.since_us - JUMP_US:
            # The span's start may have been dated by a clock that was ahead. Then the span has its own
            # commits by that time.
            with suppress(NotRestorable, ArchiveDamaged):
                stamp = await _stamp_in(archive, span, time_us, until_us)
                if period_of(stamp) and stamp > span.start.time_us:
                    return span, stamp
        until_us = min(now_us, span.since_us)
    raise NotRestorable(
        f"the backup at {archive.url} does not cover {_text(time_us)}; {_next_time(index, time_us)}"
    )


async def _stamp_in(archive: BackupStore, span: Span, time_us: int, until_us: int) -> int:
    """Map a time to a commit stamp of the span. Returns 0 if the span's first base backup is later."""
    newest = span.bases[-1].time_us
    with suppress(ArchiveDamaged):  # corruption must not prevent a restore to a time before it
        async for chunk in chunks_from(archive, span, span.bases[-1].lsn):
            newest = chunk.head.end.time_us
    try:
        stamp = await stamp_at(partial(_neighbors, archive, span), newest, time_us, until_us)
    except InvalidRequest as error:
        raise NotRestorable(f"in the backup at {archive.url}, {error}") from None
    return stamp if stamp >= span.bases[0].time_us else 0


async def _neighbors(archive: BackupStore, span: Span, stamp: int) -> Neighbors:
    bases = [each for each in span.bases if each.time_us <= stamp]
    if not bases:
        return Neighbors(0, span.bases[0].time_us)
    before = bases[-1].time_us
    async for chunk in chunks_from(archive, span, bases[-1].lsn, stamp):
        if chunk.head.end.time_us <= stamp:
            before = chunk.head.end.time_us
            continue
        commits, _ = await _read_log(archive, chunk)
        stamps = [each.time_us for each in commits]
        before = max([before, *(each for each in stamps if each <= stamp)])
        return Neighbors(before, min(each for each in stamps if each > stamp))
    return Neighbors(before, 0)


async def chunks_from(
    archive: BackupStore, span: Span, lsn: Lsn, until_us: int = _END_US
) -> AsyncIterator[LogChunk]:
    """Yield the log chunks from a base backup's LSN to the first with a commit after `until_us`.

    Raises ArchiveDamaged.
    """
    starts: list[Lsn] = []
    ahead: dict[Lsn, LogChunk | None] = {}
    async with aclosing(archive.small_chunks(span, lsn)) as pages:
        while True:
            if lsn not in ahead:
                # The listing precedes the reads, so a listed chunk that they do not find is really missing.
                starts = starts[bisect_left(starts, lsn) :]
                while len(starts) < _HEADS_AT_ONCE and (page := await anext(pages, None)) is not None:
                    starts += sorted(each for each in page if each >= lsn)
                joined = (low for low, _ in span.joined_from(lsn, _HEADS_AT_ONCE) if low >= lsn)
                wanted = sorted({lsn, *starts[:_HEADS_AT_ONCE], *joined})[:_HEADS_AT_ONCE]
                heads = await asyncio.gather(
                    *(archive.chunk(span, each) for each in wanted), return_exceptions=True
                )
                if isinstance(heads[0], BaseException):
                    raise heads[0]
                ahead = {
                    a: head
                    for a, head in zip(wanted, heads, strict=True)
                    if not isinstance(head, BaseException)
                }
            if (chunk := ahead[lsn]) is None:
                break
            yield chunk
            if chunk.head.end.time_us > until_us:
                return
            lsn = chunk.head.end.lsn
    if max(starts, default=-1) >= lsn or any(base.lsn > lsn for base in span.bases):
        raise ArchiveDamaged(f"the backup at {archive.url} is damaged: {span.chunk_name(lsn)} is missing")


async def _last_commit(
    archive: BackupStore, start: LogPosition, chunks: list[LogChunk], until_us: int
) -> LogPosition:
    marks = [start, *(each.head.end for each in chunks)]
    for before, chunk in reversed(list(zip(marks, chunks, strict=False))):
        head = chunk.head
        if head.commit_lsn == head.end.lsn and head.end.time_us <= until_us:
            return head.end
        if head.commit_lsn and (found := await _commit_within(archive, before, chunk, until_us)):
            return found
    return start


async def _commit_within(
    archive: BackupStore, before: LogPosition, chunk: LogChunk, until_us: int
) -> LogPosition | None:
    commits, lsns = await _read_log(archive, chunk)
    last = max((each for each in commits if each.time_us <= until_us), default=None)
    if last is None:
        return None
    ends = []
    for group in map(GroupId, range(len(chunk.head.end.ends))):
        own = lsns.get(group, [])
        ends.append(own[at - 1] if (at := bisect_right(own, last.lsn)) else before.end_of(group))
    return LogPosition(last.lsn, last.time_us, chunk.head.end.timeline, tuple(ends))


async def _read_log(archive: BackupStore, chunk: LogChunk) -> tuple[list[Commit], dict[GroupId, list[Lsn]]]:
    """Return the chunk's commits, and the LSNs of each group's records."""
    commits: list[Commit] = []
    lsns: dict[GroupId, list[Lsn]] = {group: [] for group in chunk.sections}
    for group, section in chunk.sections.items():
        async for batch in archive.record_batches(section):
            commits += filter(None, (commit_of(record) for _, record in batch))
            lsns[group] += (lsn_of(record) for _, record in batch)
    return commits, lsns


def _text(time_us: int) -> str:
    return f"{datetime.fromtimestamp(time_us // 10**6, UTC):%Y-%m-%d %H:%M:%S} UTC"
