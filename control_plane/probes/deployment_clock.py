"""The deployment's wall clock, kept by the leader. Commit stamps and all expiry times are based on it."""

from collections.abc import Iterator
from dataclasses import replace
from statistics import median_low
from typing import Final

from prometheus_client.core import Metric

from control_plane.metadata.metadata import Metadata
from control_plane.state.clock_history import ClockHistory
from control_plane.state.models.core import NodeId
from control_plane.state.state import State
from runtime.clock import LONG_IDLE_TICK_S, SKEW_S, Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, run_loop
from runtime.metrics import gauge
from volume.errors import VolumeError
from volume.quorum import COPIES_PER_ZONE, READ_QUORUM, copies_per_zone

events = get_logger("control.clock")

_FRESH_S: Final = 10.0
"""An older reading of a storage node's clock is ignored."""

_SAVE_S_MIN: Final = 10.0
_SAVE_S_MAX: Final = 600.0
"""After a crash, the running time since the last save counts as a forward jump, and delays all expiry.

Within these bounds, a leader saves after a tenth of the time that it has led, so frequent crashes lose little.
"""


class DeploymentClock:
    """A `Clock` that follows the median of the machines' wall clocks, and records its jumps.

    The median outvotes one machine with a wrong clock.
    """

    def __init__(self, own: Clock, metadata: Metadata) -> None:
        self._own = own
        self._metadata = metadata
        self._readings: dict[NodeId, tuple[float, float]] = {}
        """By storage node: how far its clock is ahead of this machine's, and when that was measured."""
        self._correction_s = 0.0
        self._history: ClockHistory | None = None
        self._history_s = 0.0
        self._started_s = own.monotonic()

    def now(self) -> float:
        return self._own.now() + self._correction_s

    def monotonic(self) -> float:
        return self._own.monotonic()

    async def sleep(self, seconds: float) -> None:
        await self._own.sleep(seconds)

    def note_node(self, node: NodeId, clock_s: float, asked_s: float) -> None:
        """Record the time in a storage node's response. `asked_s` is the monotonic time of the request."""
        took_s = self.monotonic() - asked_s
        if not clock_s or took_s > SKEW_S / 2:
            return
        self._readings[node] = clock_s + took_s / 2 - self._own.now(), self.monotonic()
        # A zone's only node weighs as much as two, or this machine's own clock would be half of the readings.
        weight = COPIES_PER_ZONE // copies_per_zone(self._metadata.known.copies)
        if len(offsets := [*self._offsets().values()] * weight) >= READ_QUORUM:
            median_s = median_low([0.0, *offsets])
            self._correction_s = median_s if abs(median_s) > SKEW_S else 0.0

    def _offsets(self) -> dict[NodeId, float]:
        since_s = self.monotonic() - _FRESH_S
        self._readings = {node: each for node, each in self._readings.items() if each[1] > since_s}
        return {node: offset_s for node, (offset_s, _) in self._readings.items()}

    def history(self) -> ClockHistory:
        """Return the current history.

        A decision takes its time from the same value, so no jump can intervene.
        """
        monotonic_s = self.monotonic()
        if self._history is None:
            self._history = _stored_history(self._metadata.known).advanced(self.now(), 0, while_stopped=True)
        else:
            self._history = self._history.advanced(self.now(), monotonic_s - self._history_s)
        self._history_s = monotonic_s
        return self._history

    async def run(self) -> None:
        """Keep the stored history current, until cancelled."""
        try:
            await run_loop(self._save_if_due, LONG_IDLE_TICK_S)
        finally:
            await self._save()

    async def _save_if_due(self) -> None:
        saved, history = _stored_history(await self._metadata.state()), self.history()
        has_jumped = (saved.forward, saved.back) != (history.forward, history.back)
        if has_jumped and (jump := history.recent_jump()) and jump != saved.recent_jump():
            events.warning("clock.jumped", from_s=jump.from_s, to_s=jump.to_s)
        interval_s = min(max((self.monotonic() - self._started_s) / 10, _SAVE_S_MIN), _SAVE_S_MAX)
        if has_jumped or not saved.now_s or history.run_s - saved.run_s >= interval_s:
            await self._save()

    async def _save(self) -> None:
        with ErrorLog("clock.not_saved", VolumeError):
            await self._metadata.change(lambda state: replace(state, clock=self.history()))

    def skews(self) -> dict[str, float]:
        """Return how far each wrong clock is ahead.

        The key is the machine, or the storage node if it has no machine, or "control" for this process.
        """
        names = {each.id: each.failure_domain or each.id for each in self._metadata.known.nodes}
        offsets = {names.get(node, node): offset_s for node, offset_s in sorted(self._offsets().items())}
        found = {name: each - self._correction_s for name, each in {**offsets, "control": 0.0}.items()}
        return {name: ahead_s for name, ahead_s in found.items() if abs(ahead_s) > SKEW_S}

    def collect(self) -> Iterator[Metric]:
        jump = self.history().recent_jump()
        yield gauge(
            "clock_jump_seconds",
            "Largest jump of the deployment's time in the last day that it ran; negative if it went back",
            jump.to_s - jump.from_s if jump else 0,
        )
        yield gauge(
            "clock_skew_seconds",
            "How far the worst machine's clock is from the deployment's time; 0 up to a second",
            max(map(abs, self.skews().values()), default=0),
        )


def _stored_history(state: State) -> ClockHistory:
    """Without a stored history, the meter tells when a control plane last ran."""
    return state.clock or ClockHistory(state.meter.at_s)
