"""Finds commits of a segment by their time or LSN.

Each commit ends in one group, so a group knows only some of the commits. The caller asks all groups, and uses the
newest result. Times are commit stamps here (volume/commit_stamps.py), so they never decrease from commit to commit.
Each layer's metadata records its last commit, so few layers are read.
"""

import asyncio
from collections.abc import Callable
from operator import attrgetter
from typing import NamedTuple

from storage_node.layers.coverage import LayerInfo
from storage_node.layers.delta_records import DeltaIndex, commits_in
from storage_node.layers.layer_map import LayerMap
from storage_node.store.segment_store import SegmentStore
from volume.frame import frame_records, read_header
from volume.ids import Lsn
from volume.redo_record import NO_COMMIT, Commit
from volume.timeline import Timeline

_FRAMES_PER_STEP = 8


class CommitBound(NamedTuple):
    """An inclusive upper bound on the LSN and the stamp of a commit."""

    lsn: Lsn
    time_us: int

    def allows(self, commit: Commit) -> bool:
        return commit.lsn <= self.lsn and commit.time_us <= self.time_us


class _NotRead(Exception):
    """A search needs the commits of the delta layer with this name."""


class CommitReader:
    """Reads the commits of delta layers for the searches of one request, each layer once."""

    def __init__(self, segment: SegmentStore, timeline: Timeline) -> None:
        self._segment = segment
        self._timeline = timeline
        self._indexes: dict[str, DeltaIndex] = {}

    async def run(self, search: Callable[[], Commit]) -> Commit:
        """Repeat the search until its layers are read. The layers may change in between, but not during a search."""
        while True:
            try:
                return search()
            except _NotRead as error:
                name = str(error)
            if index := await self._segment.layers.deltas.read_index(name):
                self._indexes[name] = index
            self._segment.check()  # a segment that was dropped meanwhile would appear to have no commits

    def around(self, info: LayerInfo, bound: CommitBound) -> tuple[Commit, Commit]:
        """Return the delta's last valid commit within the bound, and the next one. Call this within `run`."""
        if info.name not in self._indexes:
            raise _NotRead(info.name)
        return self._indexes[info.name].commits_around(*bound, self._timeline)


async def last_commit(
    segment: SegmentStore, bound: CommitBound, timeline: Timeline, reader: CommitReader | None = None
) -> Commit:
    """Return the last valid commit within the bound that ends in this segment, or NO_COMMIT."""
    counts, frames = timeline.counts, segment.memory.frames
    oldest = commits_in(
        it for frame in frames[:_FRAMES_PER_STEP] for it in frame_records(frame) if counts(it.lsn)
    )
    is_before_memory = oldest and not bound.allows(oldest[0])
    for count, frame in enumerate(() if is_before_memory else reversed(frames)):
        if read_header(frame).first_lsn <= bound.lsn:
            commits = commits_in(record for record in frame_records(frame) if counts(record.lsn))
            if found := list(filter(bound.allows, commits)):
                return found[-1]
        if count % _FRAMES_PER_STEP == 0:
            await asyncio.sleep(0)
    reader = reader or CommitReader(segment, timeline)
    return await reader.run(lambda: _last_in_layers(segment.layers, bound, timeline, reader))


def _last_in_layers(layers: LayerMap, bound: CommitBound, timeline: Timeline, reader: CommitReader) -> Commit:
    """Each backtrack leaves a layer whose end is annulled, and which must be read to find its last commit. So only the
    layers next to the bound are asked for theirs."""
    (lsn, time_us), best = bound, NO_COMMIT
    ascending = sorted(layers.layers, key=attrgetter("commit_lsn"))
    for info in (it for it in reversed(ascending) if it.commit_lsn <= lsn and it.commit_us <= time_us):
        if info.commit <= best:
            break
        best = max(best, layers.deltas.last_commit(info, timeline))
    for info in (it for it in ascending if it.commit_lsn > lsn or it.commit_us > time_us):
        if info.kind == "delta" and info.commit > best:
            if bound.allows(end := layers.deltas.last_commit(info, timeline)):
                best = max(best, end)
            elif end > best:  # this layer may have commits within the bound, and later ones have none
                return max(best, reader.around(info, bound)[0])
    return best


def _next_in_layers(layers: LayerMap, bound: CommitBound, reader: CommitReader) -> Commit:
    lsn, time_us = bound
    later = (it for it in layers.layers if it.commit_us > time_us and it.lsn_from < lsn)
    for info in sorted(later, key=attrgetter("commit_lsn")):
        if info.kind == "delta" and 0 < (found := reader.around(info, bound)[1]).lsn <= lsn:
            return found
    return NO_COMMIT


async def next_stamp_in(
    segment: SegmentStore, bound: CommitBound, timeline: Timeline, reader: CommitReader
) -> int:
    """Return the stamp of the first valid commit after the bound's time and up to its LSN, or 0 if the segment has none."""

    def first_of(commits: list[Commit]) -> int:
        later = (each for each in commits if each.time_us > bound.time_us and each.lsn <= bound.lsn)
        return next((each.time_us for each in later), 0)

    if stamp := (await reader.run(lambda: _next_in_layers(segment.layers, bound, reader))).time_us:
        return stamp
    for count, frame in enumerate(list(segment.memory.frames)):
        if found := first_of(commits_in(it for it in frame_records(frame) if timeline.counts(it.lsn))):
            return found
        if count % _FRAMES_PER_STEP == 0:
            await asyncio.sleep(0)
    return 0


def newest_time_us(segment: SegmentStore) -> int:
    """Return the newest commit stamp that the segment has, even if that commit is annulled."""
    for frame in reversed([*segment.memory.frames, *segment.chain.buffered_frames]):
        if commits := commits_in(frame_records(frame)):
            return max(commit.time_us for commit in commits)
    return max([info.commit_us for info in segment.layers.layers] or [0])
