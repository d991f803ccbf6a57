"""Tracks the gateways of all machines in memory: their reports, and the client holds requested of them.

Before a planned stop of the writer, the gateways hold new statements and detach their sessions from it. Both
sides release a hold after a timeout, and no data depends on it.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from cluster.capacity import GatewayCounts
from runtime.clock import Clock
from runtime.loops import Signal

_SILENT_S: Final = 3.0
"""A gateway polls again as soon as it has its routes.

One that has not polled for this long is not waited for.
"""

_EXPIRY_S: Final = 600.0
"""A gateway that has not polled for this long is forgotten. If it returns, it is asked for a new report."""

HOLD_S_MAX: Final = 30.0


class ClientHold(NamedTuple):
    """A numbered request to the gateways to hold a cluster's clients; 0 means none."""

    number: int = 0
    pausing: bool = False


class GatewayRegistry:
    """The registry of gateways, with their session counts and client holds."""

    def __init__(self, clock: Clock, on_change: Callable[[], None]) -> None:
        """`on_change` is called when the gateways need new routes."""
        self._clock = clock
        self._on_change = on_change
        self._polling: Counter[str] = Counter()
        self._answered_s: dict[str, float] = {}
        self._reports: dict[str, dict[str, GatewayCounts]] = {}
        self._holds: dict[str, ClientHold] = {}
        self._last_hold = round(1000 * clock.now())  # above the numbers of earlier leaders
        self._wakeup = Signal()

    @contextmanager
    def asking(self, gateway: str) -> Iterator[None]:
        """Mark a gateway as live while it waits for its routes. Other callers pass an empty name."""
        self._polling[gateway] += 1
        try:
            yield
        finally:
            self._polling[gateway] -= 1
            self._answered_s[gateway] = now_s = self._clock.monotonic()
            for id, answered_s in list(self._answered_s.items()):
                if answered_s < now_s - _EXPIRY_S and not self._polling[id]:
                    del self._answered_s[id], self._polling[id]
                    self._reports.pop(id, None)

    def heard(self) -> list[str]:
        since_s = self._clock.monotonic() - _SILENT_S
        return [id for id, count in self._polling.items() if id and (count or self._answered_s[id] > since_s)]

    def lacks_report(self, gateway: str) -> bool:
        return bool(gateway) and gateway not in self._reports

    def note(self, gateway: str, by_cluster: dict[str, GatewayCounts]) -> None:
        self._reports[gateway] = by_cluster
        self._answered_s.setdefault(gateway, self._clock.monotonic())  # it expires even if it never polls
        self._wakeup.set()

    def reports_on(self, cluster: str) -> list[GatewayCounts]:
        """Return the cluster's counts at each live gateway."""
        return [self._reports.get(id, {}).get(cluster, GatewayCounts()) for id in self.heard()]

    def sum_of(self, cluster: str) -> GatewayCounts:
        reports = self.reports_on(cluster)
        numbers = (each[2:] for each in (GatewayCounts(), *reports))
        sessions, connected, pinned, moved, ended, users = map(sum, zip(*numbers, strict=True))
        return GatewayCounts(cluster, 0, sessions, connected, pinned, moved, ended, users > 0)

    def hold_of(self, cluster: str) -> ClientHold:
        return self._holds.get(cluster, ClientHold())

    async def hold(self, cluster: str, within_s: float, *, pausing: bool = False) -> bool:
        """Make the cluster's sessions detach from their writer, and wait there until `release` is called.

        Returns False if some have not detached in time.
        """
        self._last_hold += 1
        self._holds[cluster] = hold = ClientHold(self._last_hold, pausing)
        self._on_change()

        def is_held() -> bool:
            return all(each.held == hold.number for each in self.reports_on(cluster))

        def is_decided() -> bool:
            return is_held() or (pausing and self.sum_of(cluster).in_use)

        return await self._wakeup.until(is_decided, within_s) and is_held()

    def release(self, cluster: str) -> None:
        if self._holds.pop(cluster, None):
            self._on_change()
