"""Makes the gateways hold a cluster's clients during a switchover or a planned restart of the writer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from control_plane.routing.gateway_registry import HOLD_S_MAX, GatewayRegistry
from runtime.clock import Clock
from runtime.logs import get_logger

events = get_logger("control.failover")

_TRANSACTIONS_S: Final = 5.0
"""How long open transactions may continue. All other clients wait in the meantime."""


class SwitchoverHold:
    """The client hold of one cluster during planned downtime of its writer."""

    def __init__(self, gateways: GatewayRegistry, clock: Clock, cluster: str) -> None:
        self._gateways = gateways
        self._clock = clock
        self._cluster = cluster
        self._lock = asyncio.Lock()
        self._deadline_s: float | None = None
        """The hold's deadline. Set only while the hold waits for the next writer."""

    @asynccontextmanager
    async def holding(self, *, wanted: bool) -> AsyncIterator[bool]:
        """Hold clients while the block stops the writer, and until `note_writer` reports that one serves.

        Yields False if some sessions have not detached in time.
        """
        if not wanted:
            yield True
            return
        async with self._lock:
            self._deadline_s = None
            try:
                if not (is_complete := await self._gateways.hold(self._cluster, _TRANSACTIONS_S)):
                    events.warning("hold.incomplete", cluster=self._cluster)
                yield is_complete
            finally:
                self._deadline_s = self._clock.monotonic() + HOLD_S_MAX

    def note_writer(self, *, serves: bool) -> None:
        if self._deadline_s is not None and (serves or self._clock.monotonic() > self._deadline_s):
            self.end()

    def end(self) -> None:
        if self._deadline_s is not None or self._lock.locked():
            self._deadline_s = None
            self._gateways.release(self._cluster)
