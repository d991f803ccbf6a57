"""Finds commits of a segment by their time or LSN.

Each commit ends in one group, so a group knows only some of the commits. The caller asks all groups, and takes the newest
answer. Times never decrease from commit to commit, and each layer remembers its last commit. So few layers are read.
"""

import asyncio
from typing import NamedTuple

from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_map import LayerMap, commits_in
from storage_node.segment_store import SegmentStore
from volume.frame import frame_records, read_header
from volume.ids import Lsn
from volume.redo_record import NO_COMMIT, Commit
from volume.timeline import Timeline

_FRAMES_A_PORTION = 8


class CommitBound(NamedTuple):
    """Allows commits up to this LSN and up to this time."""

    lsn: Lsn
    time_us: int

    def allows(self, commit: Commit) -> bool:
        return commit.lsn <= self.lsn and commit.time_us <= self.time_us


async def last_commit(segment: SegmentStore, bound: CommitBound, timeline: Timeline) -> Commit:
    """The last counted commit within the bound that ends in this segment; NO_COMMIT if there is none."""
    counts = timeline.counts
    for count, frame in enumerate(reversed(segment.memory.frames)):
        if read_header(frame).first_lsn <= bound.lsn:
            commits = commits_in(record for record in frame_records(frame) if counts(record.lsn))
            if found := list(filter(bound.allows, commits)):
                return found[-1]
        if count % _FRAMES_A_PORTION == 0:
            await asyncio.sleep(0)
    return _last_in_layers(segment.layers, bound, timeline)


def _last_in_layers(layers: LayerMap, bound: CommitBound, timeline: Timeline) -> Commit:
    ends, best = dict[LayerInfo, Commit](), NO_COMMIT
    # Each backtrack leaves a layer whose end is annulled, and only reading it tells its last commit. Older ones are skipped.
    for info in sorted(layers.layers, key=lambda each: each.commit, reverse=True):
        if info.commit > best:
            ends[info] = layers.last_commit(info, timeline)
            best = max(best, ends[info]) if bound.allows(ends[info]) else best
    beyond = [info for info, commit in ends.items() if info.kind == "delta" and commit > best]
    if not beyond:
        return best
    # The first layer that ends after the bound may have commits within the bound. Later layers have none.
    first: LayerInfo = min(beyond, key=lambda info: ends[info])
    return max([best, *filter(bound.allows, commits_in(layers.records_of(first.name, timeline)))])


def newest_time_us(segment: SegmentStore) -> int:
    """The latest time of a commit that the segment knows. This commit may be annulled."""
    for frame in reversed([*segment.memory.frames, *segment.chain.held_frames]):
        if commits := commits_in(frame_records(frame)):
            return max(commit.time_us for commit in commits)
    return max((info.commit_us for info in segment.layers.layers), default=0)
