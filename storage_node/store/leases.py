"""Tracks how long each volume's writer may still serve reads after its last heartbeat.

A node grants a lease with every heartbeat that it confirms. A newer writer asks when the older writer's lease expires,
and waits. A lease that the node has granted or taken over is never shortened.
"""

from storage_node.store.heartbeats import Heartbeats
from storage_node.store.segment_host import SegmentHost
from volume.ids import Epoch, VolumeId
from volume.limits import LEASE_S


class Leases:
    """The writer leases that this node has granted, one for each volume. They are kept only in memory."""

    def __init__(self, host: SegmentHost, heartbeats: Heartbeats) -> None:
        self.writers: dict[VolumeId, object] = {}
        """For each volume, the open connection on which its writer's last heartbeat arrived."""
        self._host = host
        self._heartbeats = heartbeats
        self._opened_s = host.clock.monotonic()
        self._granted: dict[VolumeId, tuple[Epoch, float]] = {}
        """For each volume, the epoch that holds the lease, and its expiry."""

    def grant(self, volume: VolumeId, epoch: Epoch, lease_s: float = 0.0) -> None:
        """Grant a lease unless a newer epoch is promised here. Without `lease_s`, it lasts LEASE_S. Raises StaleEpoch."""
        self._heartbeats.check_epoch(volume, epoch)
        now_s = self._host.clock.monotonic()
        self._granted[volume] = (epoch, max(self._last(volume)[1], now_s + (lease_s or LEASE_S)))

    def take_over(self, volume: VolumeId, left_s: float) -> None:
        """Take over a lease with `left_s` remaining, which the node of a segment that we replace may have granted."""
        holder, until = self._last(volume)
        self._granted[volume] = (holder, max(until, self._host.clock.monotonic() + left_s))

    def forget_expired(self) -> None:
        """Forget the expired leases of volumes that have no segment here."""
        hosted, now_s = self._host.segments_of, self._host.clock.monotonic()
        self._granted = {id: last for id, last in self._granted.items() if hosted(id) or last[1] > now_s}

    def _last(self, volume: VolumeId) -> tuple[Epoch, float]:
        """Return the last lease's epoch and expiry. After a restart, assume that the longest
        possible lease was just granted."""
        return self._granted.get(volume, (Epoch(0), self._opened_s + LEASE_S))

    def left_s(self, volume: VolumeId, epoch: Epoch) -> float:
        """Return how long a writer older than `epoch` may still serve reads."""
        holder, until = self._last(volume)
        return max(0.0, until - self._host.clock.monotonic()) if holder < epoch else 0.0

    def hears_writer(self, volume: VolumeId) -> bool:
        """Return whether the volume's writer is connected and its lease has not expired."""
        return volume in self.writers and self._last(volume)[1] > self._host.clock.monotonic()

    def is_overdue(self, volume: VolumeId) -> bool:
        """Return whether the writer is connected, but has been silent until its lease leaves only
        time to start another engine."""
        return volume in self.writers and self._last(volume)[1] - self._host.clock.monotonic() < LEASE_S / 3
