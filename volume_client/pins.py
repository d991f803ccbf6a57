"""Pins an LSN of a volume, so that it stays readable while writes continue and storage garbage-collects old versions.

    pin = await Pin.take(control, clock, "reader r1", point.lsn)
    ...                      # read snapshots, forks and reads as of that LSN
    await pin.release()

A pin is a lease at the volume's storage nodes, and a background task renews it. It needs no epoch, and outlives the
writer. `lost` completes if too few segments have renewed the pin for too long; the LSN may then be unreadable.
"""

import asyncio
import math
from collections import defaultdict
from contextlib import suppress
from typing import Final

from runtime.clock import Clock
from volume.errors import LsnCollected, PeerUnavailable, VolumeError
from volume.ids import GroupId, Lsn
from volume.limits import PIN_S
from volume.quorum import WRITE_QUORUM
from volume_client.control_client import VolumeControl, VolumeLayout
from volume_client.segment_calls import SegmentCalls

LIFETIME_S_MIN: Final = 600.0
"""A younger pin is never overdue, however short the retention window is. Replacing a pin costs a reader its caches."""

_RENEW_S: Final = PIN_S / 4
_RETRY_S: Final = PIN_S / 20

_RELEASE_S: Final = 0.3
"""How long to wait for unresponsive nodes. A reader releases its pin before it is promoted, which must not be delayed."""

_NONE: Final = frozenset[GroupId]()


class Pin:
    """A lease at the storage nodes that keeps one LSN of a volume readable."""

    @classmethod
    async def take(cls, control: VolumeControl, clock: Clock, holder: str, lsn: Lsn) -> "Pin":
        """Pin the LSN at four of six segments of every group. `holder` must be unique among the pins.

        Raises LsnCollected, or the control plane's error.
        """
        pin = cls(await control.look(), control, clock, holder, lsn)
        if few := await pin._renew():
            raise LsnCollected(f"pin lsn {lsn} of {pin.layout.name}: no write quorum of pg{few[0]} keeps it")
        pin._renewing = asyncio.create_task(pin._keep())
        return pin

    def __init__(
        self, layout: VolumeLayout, control: VolumeControl, clock: Clock, holder: str, lsn: Lsn
    ) -> None:
        self.lsn = lsn
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes when the pin may have expired at the storage nodes."""
        self.layout = layout
        self._control = control
        self._clock = clock
        self._holder = holder
        self._calls = SegmentCalls(control.transport, layout.volume)
        self._renewing: asyncio.Task[None] | None = None
        self._taken_s = clock.monotonic()
        self._due_s = math.inf

    @property
    def overdue_s(self) -> float:
        """For how long this pin has kept layers that storage would otherwise have deleted; 0 if it keeps none."""
        return max(0.0, self._clock.monotonic() - max(self._due_s, self._taken_s + LIFETIME_S_MIN))

    async def hear(self) -> None:
        """Return as soon as one storage node renews the pin. Raises PeerUnavailable if none does."""
        asked = [asyncio.create_task(self._pin(address)) for address in self._addresses().values()]
        try:
            for answer in asyncio.as_completed(asked):
                if await answer:
                    return
        finally:
            for each in asked:
                each.cancel()
        raise PeerUnavailable(f"pin lsn {self.lsn}: no storage node answers")

    async def release(self) -> None:
        """Release the pin. A node that does not respond quickly keeps it until it expires after PIN_S."""
        if self._renewing is not None:
            self._renewing.cancel()
            await asyncio.gather(self._renewing, return_exceptions=True)
        with suppress(TimeoutError):
            async with asyncio.timeout(_RELEASE_S):
                await asyncio.gather(
                    *(self._calls.unpin(address, self._holder) for address in self._addresses().values()),
                    return_exceptions=True,
                )

    async def _keep(self) -> None:
        kept_until_s = self._clock.monotonic() + PIN_S
        rest_s = _RENEW_S
        while self._clock.monotonic() < kept_until_s:
            await self._clock.sleep(rest_s)
            began_s = self._clock.monotonic()
            await self.refresh_members()
            few = await self._renew()
            rest_s = _RETRY_S if few else _RENEW_S
            if not few:
                kept_until_s = began_s + PIN_S
        self.lost.set_result(None)

    async def refresh_members(self) -> None:
        """Refresh the memberships from the control plane. If it does not respond, keep the known ones."""
        with suppress(VolumeError):
            self.layout = await self._control.look()

    async def _renew(self) -> list[GroupId]:
        """Renew the pin at every node. Return the groups in which fewer than four segments retain the LSN."""
        addresses = self._addresses()
        answers = await asyncio.gather(*(self._pin(address) for address in addresses.values()))
        kept = dict(zip(addresses, answers, strict=True))
        groups = self.layout.groups
        few: list[GroupId] = []
        for alike in self._by_membership().values():
            members = groups[alike[0]]
            with_all = {it.node for it in members.members if kept.get(it.node, _NONE).issuperset(alike)}
            for group in alike if members.count(with_all) < WRITE_QUORUM else ():
                if members.count({node for node in kept if group in kept[node]}) < WRITE_QUORUM:
                    few.append(group)
        return sorted(few)

    def _by_membership(self) -> dict[int, list[GroupId]]:
        """Return the groups that share each object of members. A large volume has few such objects."""
        found = defaultdict[int, list[GroupId]](list)
        for group, members in self.layout.groups.items():
            found[id(members)].append(group)
        return found

    async def _pin(self, address: str) -> frozenset[GroupId]:
        try:
            groups, is_overdue = await self._calls.pin(address, self._holder, self.lsn)
        except VolumeError:
            return _NONE
        if is_overdue:
            self._due_s = min(self._due_s, self._clock.monotonic())
        return groups

    def _addresses(self) -> dict[str, str]:
        """Return the address of each node that hosts a segment of the volume."""
        return {
            member.node: member.address
            for alike in self._by_membership().values()
            for member in self.layout.groups[alike[0]].members
        }
