"""The processes that an agent (launcher/agent.py) runs. On several machines, the control plane is one of them."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from cluster.processes import DesiredState, ProcessStatus, plan_processes
from launcher.assignment import processes_to_stop
from launcher.data_directory import DataDirectory, DeploymentSpec, ProcessSpec, Stage
from launcher.fork_server import ForkServer
from launcher.local_processes import POLL_S, SETTLE_S_MAX, ProcessSupervisor
from runtime.clock import RealClock
from runtime.loops import poll_until

_LEADER_EXIT_S: Final = 5.0
"""When the whole deployment stops: how long the leader has to notify all machines and the operator."""


class MachineProcesses(ProcessSupervisor):
    """The process supervisor of a machine's agent."""

    def __init__(self, folder: DataDirectory, fork_server: ForkServer | None) -> None:
        super().__init__(folder, RealClock(), random.Random(), fork_server=fork_server)
        self._held: tuple[str, ...] = ()
        """The roles whose processes `stopped` keeps from restarting."""
        self._seen: object = None
        self._waiter: asyncio.Future[None] | None = None

    def next_change(self) -> asyncio.Future[None]:
        """Return a future that completes when a process starts, exits or is frozen.

        It replaces any earlier one.
        """
        self._waiter = asyncio.get_running_loop().create_future()
        return self._waiter

    def step(self) -> None:
        super().step()
        self._notify_if_changed()

    async def apply(self, assign: Callable[[DeploymentSpec], DeploymentSpec]) -> None:
        """Make cluster.json and the processes match an assignment. Idempotent. Raises VolumeBusy."""
        before = self.spec()
        if (after := assign(before)) == before:
            return
        if stopped := processes_to_stop(before, after):
            await self.stop(stopped)
        for id in set(stopped) - {each.id for each in after.processes}:
            await self.remove(id)
        for process in set(after.processes) - set(before.processes):
            self._reset_back_off(process.id)
        self.change(assign)
        self.step()
        await poll_until(lambda: not plan_processes(self.statuses()), POLL_S, SETTLE_S_MAX / 10)
        self._notify_if_changed()

    @asynccontextmanager
    async def stopped(self, *roles: str) -> AsyncIterator[None]:
        """Stop these processes in this order, and restart them after the block. cluster.json does not change, so they
        also restart if the agent is killed meanwhile."""
        self._held = roles
        try:
            for role in roles:
                await self._terminate([each for each in self._managed() if each.role == role])
            yield
        finally:
            self._held = ()
            self.wake()

    def _observe(self, process: ProcessSpec) -> ProcessStatus:
        return super()._observe(
            replace(process, wanted=DesiredState.STOPPED) if process.role in self._held else process
        )

    async def stop_in_order(self, *, with_all_machines: bool) -> None:
        """Stop all processes role by role, because each role needs the later ones while it shuts down."""
        self.is_stopping = True
        managed = self._managed()
        control = [each for each in managed if each.role == "control"]
        await self._terminate([each for each in managed if each.role == "instance"])
        await self._terminate([each for each in managed if each.role not in ("control", "etcd")])
        if with_all_machines:
            await poll_until(lambda: self._all_dead([each.id for each in control]), POLL_S, _LEADER_EXIT_S)
        await self._terminate(control)
        await self._terminate(managed)

    def _notify_if_changed(self) -> None:
        before, self._seen = self._seen, [(each.id, each.pid, each.paused) for each in self.statuses()]
        if self._seen != before and self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _managed(self) -> list[ProcessSpec]:
        spec = self.spec()
        if spec.machine is None:
            return super()._managed()
        return [spec.control] if spec.machine.stage is Stage.FOUNDING else list(spec.processes)
