"""Measures the inputs of the compaction policy (policy.py) for the segments of a node."""

from collections import Counter
from contextlib import suppress
from math import inf

from storage_node.compaction import constants, policy
from storage_node.store.history_size import waiting_bytes
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.disk_state import DiskState
from volume.errors import VolumeError
from volume.ids import VolumeId
from volume.limits import RESERVE_BYTES
from volume.quorum import COPIES


def waiting_deltas(segment: SegmentStore) -> int:
    """Return the number of deltas that wait for an image. Those of a load count less, because they slow reads less."""
    backlog = segment.layers.backlog
    return backlog.deltas - len(backlog.bulk) + len(backlog.bulk) // constants.BULK_PER_DELTA


def _lost_reads(segment: SegmentStore) -> int:
    """Extra reads cost little while the disk is clear. Once it is not, the earlier ones count too."""
    return 0 if segment.disk.use().state is DiskState.CLEAR else segment.planner.extra_reads


def paid_part(segment: SegmentStore) -> float:
    return policy.paid_part(
        _lost_reads(segment), segment.planner.layer_lookups, segment.planner.step_requests
    )


def _needs_image(segment: SegmentStore) -> bool:
    layers = segment.layers
    if segment.failed is not None or not layers.layers or layers.remote:
        return False
    return segment.planner.has_step or len(layers.backlog.bulk) >= constants.DELTAS_MAX


class Backlogs:
    """The deltas without an image on one node. Sums are up to a second old, because it may have thousands of segments."""

    def __init__(self, host: SegmentHost) -> None:
        self.waiting_bytes_max = 0
        """The node's limit, as the control plane has derived it from the history budget; 0 for none."""
        self._host = host
        self._written = host.activity.work_list()
        self._filled: dict[VolumeId, float] = {}
        self._paid_max = 0.0
        self._surveyed_s = -inf

    def urgency(self, segment: SegmentStore) -> float:
        state_filled = segment.planner.filled(segment.chain.timeline)
        return policy.urgency_of(waiting_deltas(segment), state_filled, self.budget_filled(segment.volume))

    def budget_filled(self, volume: VolumeId) -> float:
        """The volume with the most waiting bytes answers for the whole node, and the others in proportion."""
        self._survey()
        return self._filled.get(volume, 0.0)

    def paid_max(self) -> float:
        """Return the largest part of any segment's step that disk reads have paid, because it waits for the step in progress."""
        self._survey()
        return self._paid_max

    def has_little_history(self) -> bool:
        """Return whether history is far from its budget, and from filling the disk. This visits every segment."""
        segments = (
            it for it in self._host.segments.values() if len(it.layers.layers) > 1 and it.failed is None
        )
        with suppress(VolumeError, OSError):  # the next plan reports it
            size = sum(it.layers.history_bytes(it.chain.timeline) for it in segments)
            return size < constants.UNCOMPRESSED_SHARE * self._room_bytes
        return False

    @property
    def _room_bytes(self) -> float:
        spare = (self._host.free_bytes - RESERVE_BYTES) / COPIES  # six nodes may share the disk
        return min(self.waiting_bytes_max or inf, spare)

    def _is_written(self, segment: SegmentStore) -> bool:
        """A segment stays on the list for a while, because its step is planned only after its flush."""
        return self._host.clock.monotonic() - segment.streamed_at < constants.WRITTEN_S or _needs_image(
            segment
        )

    def _survey(self) -> None:
        if (now_s := self._host.clock.monotonic()) < self._surveyed_s + constants.BACKLOG_SURVEY_S:
            return
        self._surveyed_s, waiting = now_s, Counter[VolumeId]()
        segments = self._written.select(self._is_written)
        for segment in filter(_needs_image, segments):
            waiting[segment.volume] += waiting_bytes(segment)
        share = waiting.total() / max(constants.WAITING_BYTES_MIN, self._room_bytes)
        most = max(waiting.values(), default=0)
        self._filled = {volume: share * size / most for volume, size in waiting.items() if size}
        paid = (policy.paid_part(_lost_reads(each), 0, each.planner.step_requests) for each in segments)
        self._paid_max = max(paid, default=0.0)
