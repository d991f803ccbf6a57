"""Detects a second deployment at a machine's address, which `up --listen` creates after the loss of a disk.

The leader of the original deployment probes its unreachable machines, and claims an address at which a server
with another CA responds. The second deployment knows nothing of the first, so it cannot authenticate a claim.
Therefore a claim stops only a provisional deployment: one that started in an empty directory, that no machine
has joined, and that has not yet run for an hour without a restart. Any other deployment only shows a warning.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from clients.address_claims import claim_addresses
from cluster.routing.ports import CONTROL_PORT
from control_plane.metadata.metadata import Metadata
from runtime.clock import Clock, until_tick
from runtime.conflict_files import ConflictFiles
from runtime.logs import get_logger
from runtime.rpc.callers import caller
from runtime.tls.directory import Tls

events = get_logger("control.addresses")

PROVISIONAL_S: Final = 3600.0
_PROBE_EVERY_S: Final = 1.0
_CLAIM_SHOWN_S: Final = 60.0
_CLAIMS_MAX: Final = 8


class AddressConflicts:
    """Both sides of an address conflict, in the leading control plane of a deployment on machines."""

    def __init__(
        self,
        metadata: Metadata,
        reporting: Callable[[], set[str]],
        files: ConflictFiles,
        tls: Tls,
        clock: Clock,
    ) -> None:
        """`reporting` returns the names of the machines that are reporting."""
        self.foreign_hosts: set[str] = set()
        """The hosts at which another deployment was found.

        One is listed until its machine reports or is removed, because the other deployment may have stopped
        at once.
        """
        self._metadata = metadata
        self._reporting = reporting
        self._files = files
        self._tls = tls
        self._clock = clock
        self._claimed_s: dict[str, float] = {}

    async def run(self) -> None:
        """Probe the unreachable machines until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._establish())
            while True:
                await self._clock.sleep(until_tick(_PROBE_EVERY_S))
                await self.probe()

    async def _establish(self) -> None:
        await self._clock.sleep(PROVISIONAL_S)
        self._files.mark_established()

    async def probe(self) -> None:
        reporting = self._reporting()
        silent = [
            it for it in self._metadata.known.present_machines() if it.arrived and it.name not in reporting
        ]
        self.foreign_hosts &= {each.host for each in silent}
        if silent:
            found = await claim_addresses(self._tls, [each.at(CONTROL_PORT) for each in silent])
            for host in found - self.foreign_hosts:
                events.error("address.foreign", host=host)
            self.foreign_hosts |= found

    def note_claim(self) -> None:
        """Record the current caller's claim.

        The machine's agent stops everything once it finds the conflict file.
        """
        host = caller().host
        if self._files.is_provisional() and len(self._metadata.known.machines) == 1:
            self._files.record_conflict(host)
            events.error("address.claimed", by=host)
        self._claimed_s.pop(host, None)
        self._claimed_s[host] = self._clock.monotonic()
        if len(self._claimed_s) > _CLAIMS_MAX:
            del self._claimed_s[next(iter(self._claimed_s))]

    def claimed_by(self) -> list[str]:
        since_s = self._clock.monotonic() - _CLAIM_SHOWN_S
        return sorted(host for host, at_s in self._claimed_s.items() if at_s > since_s)
