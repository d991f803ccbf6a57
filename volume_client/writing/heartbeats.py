"""The writer's heartbeats, and the lease that they extend (lease.py)."""

import asyncio

from runtime.clock import Clock, until_tick
from volume_client.control_client import VolumeControl
from volume_client.lifetime import Lifetime
from volume_client.opening import OpenResult
from volume_client.writing.durable_frontier import DurableFrontier
from volume_client.writing.lease_renewal import LeaseRenewer
from volume_client.writing.storage_nodes import StorageNodes


class WriterLease:
    """Tells the writer from when and until when it is the only one that serves clients."""

    def __init__(self, opened: OpenResult, renewer: LeaseRenewer, clock: Clock) -> None:
        self._opened = opened
        self._renewer = renewer
        self._clock = clock

    @property
    def expiry_s(self) -> float:
        """When the lease expires, in monotonic seconds. Until then, no newer writer acknowledges a commit."""
        return self._renewer.lease.until_s

    async def until_beyond(self, known_s: float) -> None:
        """Return as soon as `expiry_s` is later than this."""
        await self._renewer.until_beyond(known_s)

    async def alone(self) -> None:
        """Wait until the leases of all older writers have expired."""
        await self._opened.until_leases_expire(self._clock)

    async def send_heartbeats(
        self, nodes: StorageNodes, frontier: DurableFrontier, control: VolumeControl, lifetime: Lifetime
    ) -> None:
        """Extend the lease, and compare the clock of commits with the deployment's, until cancelled."""
        pause_s, last_lsn = self._renewer.pace(commits=False), frontier.last_sent
        while True:
            await asyncio.sleep(until_tick(pause_s))
            pause_s, last_lsn = self._renewer.pace(commits=frontier.last_sent != last_lsn), frontier.last_sent
            nodes.beat()
            self._renewer.renew_if_short()
            if self._opened.commit_clock.is_due():
                lifetime.spawn(self._opened.commit_clock.compare(control))
