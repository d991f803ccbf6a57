"""Drives each stored upgrade to its end, one step at a time. A new leader continues at the stored step."""

import asyncio
import random
from typing import Final

from cluster.states import Step
from control_plane.state import rules
from control_plane.state.clusters import upgrades
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.state import State
from control_plane.upgrades import major, minor
from control_plane.upgrades.context import UpgradeContext, Waiting
from runtime.logs import get_logger
from runtime.loops import Signal, run_loop
from volume.errors import InvalidRequest, VolumeError

events = get_logger("control.upgrades")

STALL_S_MAX: Final = 120.0
"""An upgrade fails if its step has met nothing but errors for this long."""

_RETRY_S: Final = (0.02, 1.0)
_OFFLINE_POLL_S: Final = 0.02
"""The poll interval while clients wait for a writer."""


class UpgradeController:
    """The controller of all clusters' engine upgrades."""

    def __init__(self, context: UpgradeContext, rng: random.Random) -> None:
        self.waits_for: Final[dict[str, str]] = {}
        """By cluster: what its upgrade is waiting for."""
        self._context = context
        self._rng = rng
        self._driven: set[str] = set()
        self._wakeup = Signal()

    async def run(self) -> None:
        """Run a task for each unfinished upgrade, until cancelled."""
        async with asyncio.TaskGroup() as tasks:

            async def reconcile() -> None:
                state = await self._context.metadata.state()
                for each in state.upgrades:
                    if each.cluster not in self._driven and upgrades.has_work(state, each):
                        self._driven.add(each.cluster)
                        tasks.create_task(self._drive(each.cluster))

            await run_loop(reconcile, lambda: None, wake=self._wakeup)

    def wake(self) -> None:
        self._wakeup.set()

    async def _drive(self, name: str) -> None:
        clock = self._context.clock
        delay_s, progress_s = _RETRY_S[0], clock.monotonic()
        while upgrade := _unfinished(self._context.metadata.known, name):
            try:
                await self._step_or_fail(upgrade, is_stalled=clock.monotonic() - progress_s > STALL_S_MAX)
            except (Waiting, VolumeError, OSError) as error:
                self.waits_for[name] = str(error)
                progress_s = clock.monotonic() if isinstance(error, Waiting) else progress_s
                is_urgent = upgrade.is_offline or upgrade.step is Step.STARTING
                await clock.sleep(_OFFLINE_POLL_S if is_urgent else delay_s * self._rng.uniform(0.5, 1.0))
                delay_s = min(1.2 * delay_s, _RETRY_S[1])
            else:
                self.waits_for.pop(name, None)
                delay_s, progress_s = _RETRY_S[0], clock.monotonic()
                self.wake()  # a rehearsal starts an upgrade of its clone
        self._driven.discard(name)

    async def _step_or_fail(self, upgrade: Upgrade, *, is_stalled: bool) -> None:
        context = self._context
        if not upgrade.is_running:
            return await self._clean_up(upgrade)
        problem = upgrades.interruption(await context.metadata.state(), upgrade)
        if is_stalled and not problem:
            problem = (
                f"it has made no progress for {STALL_S_MAX:.0f} s: {self.waits_for.get(upgrade.cluster)}"
            )
        if not problem:
            try:
                return await self._step(upgrade)
            except InvalidRequest as error:
                problem = str(error)
        await context.metadata.change(upgrades.fail, upgrade, problem)
        events.warning("upgrade.failed", cluster=upgrade.cluster, step=upgrade.step, reason=problem)
        context.clusters.wake()

    async def _step(self, upgrade: Upgrade) -> None:
        steps = {
            Step.PREPARING: _prepare,
            Step.REHEARSING: major.rehearse,
            Step.STOPPING: major.upgrade_fork,
            Step.UPGRADING: major.upgrade_fork,
            Step.STARTING: major.await_writer,
            Step.RESTARTING: minor.restart_next,
        }
        await steps[upgrade.step](self._context, upgrade)
        events.info("upgrade.step_done", cluster=upgrade.cluster, step=upgrade.step)

    async def _clean_up(self, upgrade: Upgrade) -> None:
        metadata = self._context.metadata
        for name in upgrades.forks_of(await metadata.state(), upgrade.cluster):
            await metadata.change(rules.delete_volume, name)
        await major.delete_rehearsal(self._context, upgrade)


async def _prepare(context: UpgradeContext, upgrade: Upgrade) -> None:
    await context.download(upgrade)
    reply = await context.check_writer(upgrade)
    if (upgrade.changes_collation, upgrade.warnings) != (reply.changes_collation, reply.warnings):
        await context.metadata.change(
            upgrades.advance, upgrade, changes_collation=reply.changes_collation, warnings=reply.warnings
        )
    elif upgrade.rehearses:
        await context.metadata.change(upgrades.advance, upgrade, step=Step.REHEARSING)
    elif upgrade.is_major or upgrade.dry_run:
        await major.stop_writer(context, upgrade)
    else:
        await context.metadata.change(upgrades.request_release, upgrade)


def _unfinished(state: State, cluster: str) -> Upgrade | None:
    return next(
        (each for each in state.upgrades if each.cluster == cluster and upgrades.has_work(state, each)), None
    )
