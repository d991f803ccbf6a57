"""Finds commits of a segment by their time or LSN.

Each commit ends in one group, so a group knows only some of the commits. The caller asks all groups, and uses the
newest result. Times are commit stamps here (volume/commit_stamps.py), so they never decrease from commit to commit.
Each layer's metadata records its last commit, so few layers are read.
"""

import asyncio
from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from storage_node.layers.coverage import LayerInfo
from storage_node.layers.delta_records import commits_in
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


CommitsOf = Callable[[str], list[Commit]]


def commit_reader(segment: SegmentStore, timeline: Timeline) -> CommitsOf:
    """Return a function that lists the valid commits of a delta layer, ascending.

    It caches its results, so the searches of one request read each layer once.
    """
    return cache(lambda name: segment.layers.deltas.commits_of(name, timeline))


async def last_commit(
    segment: SegmentStore, bound: CommitBound, timeline: Timeline, commits_of: CommitsOf | None = None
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
    return _last_in_layers(segment.layers, bound, timeline, commits_of or commit_reader(segment, timeline))


def _last_in_layers(
    layers: LayerMap, bound: CommitBound, timeline: Timeline, commits_of: CommitsOf
) -> Commit:
    ends, best = dict[LayerInfo, Commit](), NO_COMMIT
    # Each backtrack leaves a layer whose end is annulled, and which must be read to find its last commit. Older ones
    # are skipped.
    for info in sorted(layers.layers, key=lambda each: each.commit, reverse=True):
        if info.commit > best:
            ends[info] = layers.deltas.last_commit(info, timeline)
            best = max(best, ends[info]) if bound.allows(ends[info]) else best
    beyond = [info for info, commit in ends.items() if info.kind == "delta" and commit > best]
    if not beyond:
        return best
    # The first layer that ends after the bound may have commits within the bound. Later layers have none.
    first: LayerInfo = min(beyond, key=lambda info: ends[info])
    return max([best, *filter(bound.allows, commits_of(first.name))])


async def next_stamp_in(
    segment: SegmentStore, bound: CommitBound, timeline: Timeline, commits_of: CommitsOf
) -> int:
    """Return the stamp of the first valid commit after the bound's time and up to its LSN, or 0 if the segment has none."""

    def first_of(commits: list[Commit]) -> int:
        later = (each for each in commits if each.time_us > bound.time_us and each.lsn <= bound.lsn)
        return next((each.time_us for each in later), 0)

    layers, frames = segment.layers, list(segment.memory.frames)
    deltas = (info for info in layers.layers if info.kind == "delta" and info.commit_us > bound.time_us)
    for info in sorted(deltas, key=lambda each: each.commit):
        if found := first_of(commits_of(info.name)):
            return found
    for count, frame in enumerate(frames):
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
