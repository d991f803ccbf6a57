"""Turns the disk space of deltas without an image into a backlog, so that the pace of pace.py also bounds that space.

History can be removed only up to an image. So on a small disk, compaction must hurry, and writers must slow down, long
before a segment has many deltas.
"""

from collections import Counter
from math import inf
from typing import Final

from storage_node.compaction.pace import OVERLOAD_DELTAS
from storage_node.layers.compaction import DELTAS_MAX
from storage_node.store.history_size import waiting_bytes
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.ids import VolumeId
from volume.limits import HOT_BYTES_MAX, RESERVE_BYTES
from volume.quorum import COPIES

_WAITING_BYTES_MIN: Final = HOT_BYTES_MAX
"""However little space there is, this much may wait: an image needs several deltas."""

_SURVEY_S: Final = 1.0
_WRITTEN_S: Final = 30.0


def _backlog_for(share: float) -> int:
    """Return the backlog that stands for this share of the limit: none up to a half, and an overload at the limit."""
    return max(0, round(OVERLOAD_DELTAS * min(2 * share - 1, share, 3.0)))


def _needs_image(segment: SegmentStore) -> bool:
    layers = segment.layers
    if segment.failed is not None or not layers.layers or layers.remote:
        return False
    return segment.planner.has_step or len(layers.backlog.bulk) >= DELTAS_MAX


class SpacePace:
    """The backlog of each volume, by the space of its deltas."""

    def __init__(self, host: SegmentHost) -> None:
        self.waiting_bytes_max = 0
        """The node's limit, as the control plane has derived it from the history budget; 0 for none."""
        self._host = host
        self._written = host.activity.work_list()
        self._backlogs: dict[VolumeId, int] = {}
        self._surveyed_s = -inf

    def backlog(self, volume: VolumeId) -> int:
        if (now_s := self._host.clock.monotonic()) >= self._surveyed_s + _SURVEY_S:
            self._surveyed_s, self._backlogs = now_s, self._survey()
        return self._backlogs.get(volume, 0)

    def _is_written(self, segment: SegmentStore) -> bool:
        """A segment stays on the list for a while, because its step is planned only after its flush."""
        return self._host.clock.monotonic() - segment.streamed_at < _WRITTEN_S or _needs_image(segment)

    def _survey(self) -> dict[VolumeId, int]:
        """The volume with the most waiting bytes answers for the whole node, and the others in proportion."""
        waiting = Counter[VolumeId]()
        for segment in self._written.select(self._is_written):
            if _needs_image(segment):
                waiting[segment.volume] += waiting_bytes(segment)
        spare = (self._host.free_bytes - RESERVE_BYTES) / COPIES  # six nodes may share the disk
        share = waiting.total() / max(_WAITING_BYTES_MIN, min(self.waiting_bytes_max or inf, spare))
        most = max(waiting.values(), default=0)
        return {volume: _backlog_for(share * size / most) for volume, size in waiting.items() if size}
