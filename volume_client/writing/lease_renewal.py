"""Prolongs the writer's lease (lease.py). If too few storage nodes confirm it, it asks the control plane."""

import asyncio
from collections.abc import Callable

from runtime.clock import Clock
from volume.errors import StaleEpoch, VolumeError
from volume.ids import Epoch
from volume.limits import BUSY_HEARTBEAT_S, CALL_TIMEOUT_S, HEARTBEAT_S, LEASE_S, STANDSTILL_S
from volume_client.control_client import VolumeControl, VolumeLayout
from volume_client.lifetime import Lifetime
from volume_client.writing.lease import Lease


class LeaseRenewer:
    def __init__(
        self,
        epoch: Epoch,
        control: VolumeControl,
        clock: Clock,
        lifetime: Lifetime,
        on_layout: Callable[[VolumeLayout], None],
    ) -> None:
        """`on_layout` is called with each answer of the control plane."""
        self._longer = asyncio.Event()
        self.lease = Lease(self._longer.set)
        self._pause_s = HEARTBEAT_S
        self._on_layout = on_layout
        self._epoch = epoch
        self._control = control
        self._clock = clock
        self._lifetime = lifetime
        self._asking: asyncio.Task[None] | None = None

    def pace(self, *, commits: bool) -> float:
        """Choose the pause until the next beat. With quick beats, a shorter lease outlasts the same standstill, and a
        newer writer waits less. An idle writer saves that work."""
        self._pause_s = BUSY_HEARTBEAT_S if commits else HEARTBEAT_S
        return self._pause_s

    def wanted(self) -> tuple[int, int]:
        """For a beat that is sent now: the lease's length in milliseconds, and its end in microseconds of our clock."""
        length_ms = int(1000 * min(LEASE_S, self._pause_s + STANDSTILL_S))
        return length_ms, int(1e6 * self._clock.monotonic()) + 1000 * length_ms

    async def until_beyond(self, known_s: float) -> None:
        while self.lease.until_s <= known_s:
            self._longer.clear()
            await self._longer.wait()

    def renew_if_short(self) -> None:
        """Call this at each beat. Asks the control plane if storage alone does not prolong the lease."""
        if self.lease.until_s - self._clock.monotonic() < LEASE_S / 2:
            self.ask_control()

    def ask_control(self) -> None:
        """Ask for the members of all groups, and whether our epoch is still the newest one."""
        if self._asking is None or self._asking.done():
            self._asking = self._lifetime.spawn(self._confirm_with_control())

    async def _confirm_with_control(self) -> None:
        sent = self._clock.monotonic()
        try:
            layout = await self._control.confirm(self._epoch, timeout_s=CALL_TIMEOUT_S)
        except StaleEpoch:
            raise
        except VolumeError:
            return  # the control plane may be down: then only storage prolongs the lease
        self.lease.on_granted(sent)
        self._on_layout(layout)
