"""The role of a writer's instance during a major upgrade (control_plane/upgrades/major.py). It serves no clients.

1. It opens the cluster's volume, which fences every older writer, and reports the epoch. It writes nothing there.
2. The control plane forks the volume, and names the fork in the assignment.
3. It upgrades the data on the fork, and reports the result. The next assignment makes it the writer again.

If the role restarts, it gets a new epoch, and so a new fork.
"""

import asyncio
from dataclasses import replace
from typing import NamedTuple

from cluster.assignment import Assignment, UpgradeAssignment
from cluster.engine import EngineUpgrade
from cluster.instance_state import InstanceState
from db_instance.engines.engine import EngineError, EngineKilled, UpgradesMajorVersion
from db_instance.management.software import record
from db_instance.roles.role import InstanceContext, events
from db_instance.roles.writer import Writer
from db_instance.served_files import ServedFiles
from runtime.loops import Signal, start_task, until_first_ends
from runtime.uninterrupted import uninterruptible_exit_stack
from volume.errors import VolumeBusy
from volume_client.volume import Volume


class UpgradeProgress(NamedTuple):
    """What the control plane learns about one attempt."""

    volume: int = 0
    epoch: int = 0
    """The cluster's volume, and the epoch that has fenced it. Both are 0 until no older writer can serve clients."""
    is_done: bool = False
    """The fork holds the upgraded data, and all of it is durable."""
    problem: str = ""


class Upgrader(Writer):
    """Keeps the cluster's volume fenced, and upgrades the data on a fork of it."""

    def __init__(self, context: InstanceContext, assignment: Assignment) -> None:
        self.progress = UpgradeProgress()
        self._work = UpgradeAssignment("")
        self._assigned = Signal()
        super().__init__(context, assignment)

    def accept(self, assignment: Assignment) -> bool:
        if assignment.upgrade is None:
            return False
        self._work = assignment.upgrade
        self._assigned.set()
        return super().accept(assignment)

    async def run(self) -> None:
        self.volume = volume = await self._open(self.volume_name)
        async with uninterruptible_exit_stack() as stack:
            stack.push_async_callback(volume.close)
            await self._check_is_assigned(volume)
            await until_first_ends(self._attempt(volume), _until_fenced(volume))

    async def _attempt(self, volume: Volume) -> None:
        await self._until_alone(volume)
        self._report(UpgradeProgress(volume.id, volume.epoch), "waiting for a fork of the volume")
        await self._assigned.until(lambda: self._work.fork and self._work.epoch == volume.epoch)
        try:
            await self._upgrade_fork(await self._open(self._work.fork))
        except EngineKilled as error:
            raise VolumeBusy(str(error)) from error
        except EngineError as error:
            events.warning("upgrade.failed", reason=str(error))
            self._report(self.progress._replace(problem=str(error)), "it has failed")
        else:
            self._report(self.progress._replace(is_done=True), "waiting for the control plane")
        await asyncio.Event().wait()

    async def _upgrade_fork(self, fork: Volume) -> None:
        async with uninterruptible_exit_stack() as stack:
            stack.enter_context(self.context.usage_counters.counting(fork.traffic))
            stack.push_async_callback(fork.close)
            fork.use(self.context.local_cache)
            start_task(stack, self._renew(fork))
            await self._until_leased(fork)
            stack.push_async_callback(self.until_engine_ended)
            served = await stack.enter_async_context(self.mounted(fork))
            await until_first_ends(self._upgrade_data(served), _until_fenced(fork))

    async def _upgrade_data(self, served: ServedFiles) -> None:
        await self.choose_programs(served)
        context, old = self.context, self.installation
        software = replace(old.software, version=self._work.version)
        programs = await context.installations.programs(software)
        self.upgrade = EngineUpgrade(old.programs.release, programs.release)
        self.phase = InstanceState.UPGRADING.with_text(
            f"upgrading: from {context.kind.name} {old.programs.release} to {programs.release}"
        )
        events.info("engine.upgrades", to_version=programs.release)
        env = self.engine_environment(served, (context.config.sql,))
        self.engine = engine = context.kind.new(env, programs, context.config.settings, context.clock)
        try:
            assert isinstance(engine, UpgradesMajorVersion)
            await record(served.mount.folder, software)
            await engine.upgrade_from(old.programs, context.parameter_applier.desired)
        finally:
            engine.kill()
        await served.files.flush()

    def _report(self, progress: UpgradeProgress, state: str) -> None:
        self.progress, self.phase = progress, InstanceState.UPGRADING.with_text(f"upgrading: {state}")


async def _until_fenced(volume: Volume) -> None:
    raise await asyncio.shield(volume.fenced)
