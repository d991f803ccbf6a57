"""Leases: how long each volume's writer may still answer reads after its last beat.

A node grants a lease with every beat that it confirms. A newer writer asks how long the older one's lease lasts, and waits.
A lease that the node has granted or taken over never gets shorter.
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

    def grant(self, volume: VolumeId, epoch: Epoch, lease_s: float = 0.0) -> None:
        """Confirm that no newer epoch is promised here. Writers of older releases name no `lease_s`. Raises StaleEpoch."""
        for segment in self._host.segments_of(volume):
            if segment.failed is None:
                segment.chain.check_promised(epoch, "beat")
        now_s = self._host.clock.monotonic()
        self._granted[volume] = (epoch, max(self._last(volume)[1], now_s + (lease_s or LEASE_S)))

    def take_over(self, volume: VolumeId, left_s: float) -> None:
        """A segment here replaces one whose node may have granted a lease that lasts so long."""
        holder, until = self._last(volume)
        self._granted[volume] = (holder, max(until, self._host.clock.monotonic() + left_s))

    def forget_expired(self) -> None:
        """Forget the leases that are over, of volumes without a segment here."""
        hosted, now_s = {volume for volume, _ in self._host.segments}, self._host.clock.monotonic()
        self._granted = {id: last for id, last in self._granted.items() if id in hosted or last[1] > now_s}

    def _last(self, volume: VolumeId) -> tuple[Epoch, float]:
        """A node that has just started assumes the longest lease."""
        return self._granted.get(volume, (Epoch(0), self._opened_s + LEASE_S))

    def left_s(self, volume: VolumeId, epoch: Epoch) -> float:
        """How long a writer older than `epoch` may still answer reads."""
        holder, until = self._last(volume)
        return max(0.0, until - self._host.clock.monotonic()) if holder < epoch else 0.0

    def hears_writer(self, volume: VolumeId) -> bool:
        """Is the volume's writer connected, and does its lease last?"""
        return volume in self.writers and self._last(volume)[1] > self._host.clock.monotonic()

    def is_overdue(self, volume: VolumeId) -> bool:
        """Is the volume's writer connected, but so silent that only the time for another engine's start is left of its lease?"""
        return volume in self.writers and self._last(volume)[1] - self._host.clock.monotonic() < LEASE_S / 3
