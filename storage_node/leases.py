"""Leases: how long each volume's writer may still answer reads after its last beat.

A node grants a lease with every beat that it confirms. A newer writer asks how long the older one's lease lasts, and waits.
"""

from storage_node.segment_host import SegmentHost
from volume.ids import Epoch, VolumeId
from volume.limits import LEASE_S


class Leases:
    def __init__(self, host: SegmentHost) -> None:
        self.writers: dict[VolumeId, object] = {}
        """By volume: the open stream on which its writer was heard last."""
        self._host = host
        self._opened_s = host.clock.monotonic()
        self._granted: dict[VolumeId, tuple[Epoch, float]] = {}
        """By volume: to which epoch, and until when."""

    def grant(self, volume: VolumeId, epoch: Epoch) -> None:
        """Confirm that no newer epoch is promised here. Raises StaleEpoch."""
        for segment in self._host.segments_of(volume):
            if segment.failed is None:
                segment.chain.check_promised(epoch, "beat")
        now_s = self._host.written_s = self._host.clock.monotonic()
        self._granted[volume] = (epoch, now_s + LEASE_S)

    def left_s(self, volume: VolumeId, epoch: Epoch) -> float:
        """How long a writer older than `epoch` may still answer reads. A node that has just started assumes LEASE_S."""
        holder, until = self._granted.get(volume, (Epoch(0), self._opened_s + LEASE_S))
        return max(0.0, until - self._host.clock.monotonic()) if holder < epoch else 0.0

    def hears_writer(self, volume: VolumeId) -> bool:
        """Is the volume's writer connected, and does its lease last?"""
        _, until = self._granted.get(volume, (Epoch(0), 0.0))
        return volume in self.writers and until > self._host.clock.monotonic()
