"""Tracks the writer leases that a control plane has extended. A new writer must wait for them to expire.

That is rare: usually storage nodes extend a lease, and tell a new writer how long to wait. A control plane on
SQLite assumes a whole lease after its start. With etcd, each extension is written first. So a deposed leader
grants none, and a new leader waits only for the volumes that are recorded.
"""

from control_plane.election.rules import with_extended
from control_plane.metadata.metadata import Metadata
from control_plane.state.state import State
from runtime.clock import Clock
from volume.ids import VolumeId
from volume.limits import LEASE_S


class ExtendedLeases:
    """The expiry times of the extended leases, by volume."""

    def __init__(self, metadata: Metadata, clock: Clock) -> None:
        self._metadata = metadata
        self._clock = clock
        self._until_s: dict[int, float] = {}
        self._others_until_s = clock.monotonic() + LEASE_S

    def inherit(self, state: State) -> None:
        """Take over the leases that the previous leader has recorded in `state`."""
        if state.etcd.in_etcd:
            self._until_s = dict.fromkeys(state.etcd.extended_leases, self._others_until_s)
            self._others_until_s = 0.0

    def left_s(self, volume: int) -> float:
        """How long the lease of the last confirmed writer still lasts."""
        return max(0.0, self._until_s.get(volume, self._others_until_s) - self._clock.monotonic())

    async def extend(self, volume: VolumeId) -> None:
        """Extend a lease.

        Call this right after checking the writer's epoch, and confirm nothing if it raises.
        """
        self._until_s[volume] = self._clock.monotonic() + LEASE_S
        if (await self._metadata.state()).etcd.in_etcd:
            await self._metadata.change_as_leader(
                lambda state: with_extended(state, {*state.etcd.extended_leases, volume})
            )

    async def drop_expired(self) -> None:
        self._until_s = {id: until_s for id, until_s in self._until_s.items() if self.left_s(id)}
        if (await self._metadata.state()).etcd.extended_leases:
            await self._metadata.change(
                lambda state: with_extended(
                    state, [it for it in state.etcd.extended_leases if self.left_s(it)]
                )
            )
