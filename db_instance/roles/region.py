"""The writer's duties in a region of a global database.

In a secondary region the writer owns the volume as usual, but its engine only replays the primary's log.
"""

import asyncio
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from cluster.regions import NEEDS_NO_LOG, Progress, RegionState
from db_instance.engines.engine import Engine, EngineError, LogShipping
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger

events = get_logger("instance")

_LAG_POLL_S: Final = 0.25


class RegionReplication:
    """Prepares the writer's engine for its region's role, reports its progress, and enforces the limit on replica lag."""

    def __init__(self, region_state: RegionState, clock: Clock) -> None:
        self.region_state = region_state
        self.halted: Progress | None = None
        """If set, the reason why the engine must not start until the instance restarts its role."""
        self._clock = clock
        self._holds_for: tuple[str, ...] = ()
        self._changed = asyncio.Event()

    def accept(self, region_state: RegionState) -> None:
        self.region_state = region_state
        self._changed.set()

    async def prepare(self, shipping: LogShipping) -> None:
        """Call this before the engine starts. It may set `halted`."""
        topology = self.region_state.topology
        assert topology is not None
        primary = topology.primary_term.primary
        if self.region_state.pause:
            end = await shipping.final_position()
            self.halted = Progress(position=end, paused=True, problem="handing over to another region")
        elif not self.region_state.follows:
            primary_term = topology.primary_term
            await shipping.set_mark(
                topology.mark, diverges=not primary_term.begun, loses_commits=primary_term.is_undecided
            )
            self._holds_for = self._lag_limited_regions()
            await shipping.hold_commits(self._holds_for)
        elif topology.primary_term.is_undecided:
            self.halted = Progress(problem=f"waiting for {primary}, which was promoted")
        elif (
            ends := topology.divergences_since(await shipping.mark())
        ) is not None and await shipping.can_follow(ends):
            await shipping.set_mark(topology.mark, diverges=False)
        else:
            self.halted = Progress(
                diverged=True, problem=f"failing back: it has changes that {primary} lacks"
            )

    async def survey(self, shipping: LogShipping, positions: Mapping[str, str], awaits: str) -> Progress:
        """Retain the log that the other regions need, and return this region's progress. Raises EngineError."""
        needed = {each.name: positions.get(each.name, "") for each in self.region_state.others}
        await shipping.keep_log({name: each for name, each in needed.items() if each != NEEDS_NO_LOG})
        return (await shipping.progress(awaits))._replace(holds_commits=bool(self._holds_for))

    async def limit_lag(self, engine: Engine) -> None:
        """Make commits wait while every secondary region lags by more than `max_lag_s`. This needs no control plane."""
        recent: deque[tuple[float, str]] = deque()
        while True:
            self._changed.clear()
            with suppress(EngineError):  # the engine is busy or shutting down
                is_within_limit = not self._lag_limited_regions() or await self._is_within_lag_limit(
                    engine.shipping, recent
                )
                wanted = () if is_within_limit else self._lag_limited_regions()
                if wanted != self._holds_for:
                    await engine.shipping.hold_commits(wanted)
                    self._holds_for = wanted
                    events.info("region.commits_wait" if wanted else "region.commits_go_on")
            if self._lag_limited_regions() or self._holds_for:
                await self._clock.sleep(until_tick(_LAG_POLL_S))
            else:
                await self._changed.wait()

    async def _is_within_lag_limit(self, shipping: LogShipping, recent: deque[tuple[float, str]]) -> bool:
        assert self.region_state.topology is not None
        now_s = self._clock.monotonic()
        recent.append((now_s, (await shipping.progress("")).position))
        while recent[0][0] < now_s - self.region_state.topology.max_lag_s:
            recent.popleft()
        return await shipping.is_delivered(recent[0][1])

    def _lag_limited_regions(self) -> tuple[str, ...]:
        """Return the regions of which one must stay within the lag limit; empty if there is no limit."""
        region_state = self.region_state
        is_limited = region_state.topology and region_state.topology.max_lag_s and not region_state.follows
        return tuple(each.name for each in region_state.others) if is_limited else ()
