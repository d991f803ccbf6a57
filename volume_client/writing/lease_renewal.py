"""Renews the writer's lease (lease.py), through the control plane if too few storage nodes confirm it."""

import asyncio
from collections.abc import Callable

from runtime.clock import Clock
from volume.errors import StaleEpoch, VolumeError
from volume.ids import Epoch
from volume.limits import BUSY_HEARTBEAT_S, CALL_TIMEOUT_S, HEARTBEAT_S, LEASE_S, STALL_TOLERANCE_S
from volume_client.control_client import VolumeControl, VolumeLayout
from volume_client.lifetime import Lifetime
from volume_client.writing.lease import Lease


class LeaseRenewer:
    """Owns the writer's lease: sets the heartbeat interval and the lease duration, and falls back to the control plane."""

    def __init__(
        self,
        epoch: Epoch,
        control: VolumeControl,
        clock: Clock,
        lifetime: Lifetime,
        on_layout: Callable[[VolumeLayout], None],
    ) -> None:
        """`on_layout` is called with each response of the control plane."""
        self._extended = asyncio.Event()
        self.lease = Lease(self._extended.set)
        self._pause_s = HEARTBEAT_S
        self._on_layout = on_layout
        self._epoch = epoch
        self._control = control
        self._clock = clock
        self._lifetime = lifetime
        self._asking: asyncio.Task[None] | None = None

    def pace(self, *, commits: bool) -> float:
        """Choose the interval until the next heartbeat.

        With frequent heartbeats, a shorter lease survives the same stall, so a newer writer waits less. An idle writer
        saves that work.
        """
        self._pause_s = BUSY_HEARTBEAT_S if commits else HEARTBEAT_S
        return self._pause_s

    def wanted(self) -> tuple[int, int]:
        """Return the lease that a heartbeat requests now: its duration in milliseconds, and its
        expiry in microseconds of our clock."""
        length_ms = int(1000 * min(LEASE_S, self._pause_s + STALL_TOLERANCE_S))
        return length_ms, int(1e6 * self._clock.monotonic()) + 1000 * length_ms

    async def until_beyond(self, known_s: float) -> None:
        while self.lease.until_s <= known_s:
            self._extended.clear()
            await self._extended.wait()

    def renew_if_short(self) -> None:
        """Ask the control plane if storage alone is not extending the lease. Call this at each heartbeat."""
        if self.lease.until_s - self._clock.monotonic() < LEASE_S / 2:
            self.ask_control()

    def ask_control(self) -> None:
        """Ask in the background for all memberships, and whether our epoch is still the newest."""
        if self._asking is None or self._asking.done():
            self._asking = self._lifetime.spawn(self._confirm_with_control())

    async def _confirm_with_control(self) -> None:
        sent = self._clock.monotonic()
        try:
            layout = await self._control.confirm(self._epoch, timeout_s=CALL_TIMEOUT_S)
        except StaleEpoch:
            raise
        except VolumeError:
            return  # the control plane may be down; then only storage extends the lease
        self.lease.on_granted(sent)
        self._on_layout(layout)
