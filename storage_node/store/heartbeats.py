"""Applies a writer's heartbeats to those segments of its volume that they concern.

A segment needs a heartbeat's VDL and read floor only until they have passed all its log. Above that, neither changes what
it reports to a recovery, or what compaction may do.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.ids import Epoch, Lsn, VolumeId


@dataclass(slots=True)
class _Volume:
    """What the next heartbeat of a volume must look at."""

    promised: int = 0
    """No segment has promised a newer epoch, other than through the epoch file."""
    waiting: dict[SegmentStore, None] = field(default_factory=dict)


class Heartbeats:
    """For each volume of a node: its newest promise, and the segments that wait for a higher VDL."""

    def __init__(self, host: SegmentHost) -> None:
        self._host = host
        self._changed = host.activity.work_list()
        self._volumes = defaultdict[VolumeId, _Volume](_Volume)
        host.activity.when_removed(self._forget)

    def check_epoch(self, volume: VolumeId, epoch: Epoch) -> None:
        """Raise StaleEpoch if a healthy segment of the volume has promised a newer epoch."""
        if epoch < max(self._of(volume).promised, self._host.epochs.of(volume).promised):
            for segment in self._host.segments_of(volume):
                if segment.failed is None:
                    segment.chain.check_promised(epoch, "heartbeat")

    def apply(self, volume: VolumeId, epoch: Epoch, vdl: Lsn, read_floor: Lsn) -> None:
        state = self._of(volume)
        # A segment with an older timeline wakes again when it gets the writer's.
        state.waiting = {
            it: None for it in state.waiting if it.chain.timeline.epoch >= epoch and _awaits_vdl(it)
        }
        for segment in state.waiting:
            segment.on_writer_message(epoch, vdl, read_floor)

    def _of(self, volume: VolumeId) -> _Volume:
        for segment in self._changed.take():
            state = self._volumes[segment.volume]
            if segment.chain.promised > state.promised:
                state.promised = segment.chain.promised
            state.waiting[segment] = None
        return self._volumes.get(volume) or _Volume()

    def _forget(self, segment: SegmentStore) -> None:
        self._volumes[segment.volume].waiting.pop(segment, None)
        if not self._host.segments_of(segment.volume):
            del self._volumes[segment.volume]


def _awaits_vdl(segment: SegmentStore) -> bool:
    return segment.has_log_above(min(segment.chain.known_vdl, segment.retention.read_floor))
