"""The time in which a cluster has no writer on purpose. Gateways hold its clients meanwhile."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from control_plane.gateway_watch import HOLD_S_MAX, GatewayWatch
from runtime.clock import Clock
from runtime.events import get_logger

events = get_logger("control.failover")

_TRANSACTIONS_S: Final = 5.0
"""How long open transactions may go on. All other clients wait meanwhile."""


class PlannedGap:
    def __init__(self, gateways: GatewayWatch, clock: Clock, cluster: str) -> None:
        self._gateways = gateways
        self._clock = clock
        self._cluster = cluster
        self._turn = asyncio.Lock()
        self._ends_s: float | None = None
        """Set while the hold only waits for the next writer."""

    @asynccontextmanager
    async def holding(self, *, wanted: bool) -> AsyncIterator[None]:
        """End the writer within the block. The hold lasts until `note_writer` says that one serves."""
        if not wanted:
            yield
            return
        async with self._turn:
            self._ends_s = None
            try:
                if not await self._gateways.hold(self._cluster, _TRANSACTIONS_S):
                    events.warning("hold.incomplete", cluster=self._cluster)
                yield
            finally:
                self._ends_s = self._clock.monotonic() + HOLD_S_MAX

    def note_writer(self, *, serves: bool) -> None:
        if self._ends_s is not None and (serves or self._clock.monotonic() > self._ends_s):
            self.end()

    def end(self) -> None:
        if self._ends_s is not None or self._turn.locked():
            self._ends_s = None
            self._gateways.release(self._cluster)
