"""Tells instances how loaded this node's disk is. All get the same figures, so they choose the same homes for stripes."""

from typing import Final

from proto import storage_pb2 as pb
from runtime.clock import Clock
from runtime.files.disk import Disk
from volume.disk_state import DiskState

_LATENCY_MIN_S: Final = 0.004
"""All quicker disks have the same weight."""

_SMOOTHING_S: Final = 90.0
"""A stripe that moves must be cached again, so the weight follows the latency slowly."""

_STEP_MAX_S: Final = 5.0


class DiskReport:
    """Answers TellDiskLoad."""

    def __init__(self, disk: Disk, clock: Clock) -> None:
        self._disk = disk
        self._clock = clock
        self._asked_s = clock.monotonic()
        self._weight = 1.0

    async def tell_disk_load(self, _request: pb.TellDiskLoadRequest) -> pb.TellDiskLoadReply:
        use, now_s = self._disk.use(), self._clock.monotonic()
        step_s, self._asked_s = min(now_s - self._asked_s, _STEP_MAX_S), now_s
        # A disk's misses grow faster than its share, because its machine's cache holds less of that.
        wanted = (_LATENCY_MIN_S / max(_LATENCY_MIN_S, use.latency_s)) ** 2
        self._weight *= (wanted / self._weight) ** (step_s / _SMOOTHING_S)
        return pb.TellDiskLoadReply(
            device=use.device,
            is_saturated=use.is_saturated,
            was_saturated=use.state is not DiskState.CLEAR,
            requests_per_s=use.requests_per_s,
            latency_s=use.latency_s,
            weight=self._weight,
        )
