"""The processes that an agent (launcher/agent.py) runs, the control plane among them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

from cluster.processes import DesiredState, ProcessStatus
from launcher.assignment import processes_to_stop
from launcher.command_lines import CommandLine, command_line
from launcher.data_directory import DataDirectory, DataDirectoryError, DeploymentSpec, ProcessSpec, Stage
from launcher.fork_server import ForkServer
from launcher.local_processes import POLL_S, ProcessSupervisor
from runtime.loops import ErrorLog, poll_until
from volume.errors import VolumeBusy

_LEADER_EXIT_S: Final = 5.0
"""When the whole deployment stops: how long the leader has to notify all machines and the operator."""


Assign = Callable[[DeploymentSpec], DeploymentSpec]


class MachineProcesses(ProcessSupervisor):
    """The process supervisor of a machine's agent."""

    def __init__(
        self, folder: DataDirectory, fork_server: ForkServer | None, command: CommandLine = command_line
    ) -> None:
        super().__init__(folder, fork_server, command)
        machine = self.spec().machine
        self.is_assigned = machine is not None and machine.stage is not Stage.FOUNDING
        """False while the only machine waits for its own control plane, which may reject the options of `up`."""
        self._assign: Assign = lambda spec: spec
        self._is_saved = True
        self._stopping: dict[str, asyncio.Task[None]] = {}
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

    def step(self) -> list[ProcessStatus]:
        statuses = super().step()
        before, self._seen = self._seen, [(each.id, each.pid, each.paused) for each in statuses]
        if self._seen != before and self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        return statuses

    def _may_start(self, process: ProcessSpec) -> bool:
        is_due = (self.is_assigned or process.role == "control") and process.id not in self._stopping
        return is_due and super()._may_start(process)

    def apply(self, assign: Assign) -> None:
        """Make cluster.json and the processes match an assignment. Idempotent. Raises VolumeBusy.

        A clean shutdown may take minutes, so it runs in the background, and delays no other process.
        """
        self._assign, before = assign, self.spec()
        after = assign(before)
        for id in processes_to_stop(before, after):
            is_removed = id not in after.ids
            if id not in self._stopping and (is_removed or self._record_of(id).pid):
                self._stopping[id] = asyncio.create_task(self._stop_and_apply(id, is_removed=is_removed))
        if not self.is_assigned:
            self.is_assigned = True
            self.wake()
        if (after := self._assigned(before)) != before or not self._is_saved:
            for process in set(after.processes) - set(before.processes):
                self._reset_back_off(process.id)
            self._spec, self._is_saved = after, False  # it also applies while the disk is full
            self.wake()
            self.change(self._assigned)
            self._is_saved = True

    def _assigned(self, before: DeploymentSpec) -> DeploymentSpec:
        """Apply the assignment, except that a process keeps its entry until it has stopped."""
        after = self._assign(before)
        for each in (replace(it, wanted=DesiredState.STOPPED) for it in before.processes):
            if each.id in self._stopping:
                after = after.with_changed(each) if each.id in after.ids else after.with_process(each)
        return after

    async def _stop_and_apply(self, id: str, *, is_removed: bool) -> None:
        with ErrorLog("machine.orders_failed", VolumeBusy, OSError, DataDirectoryError):
            try:
                await (self.remove(id) if is_removed else self.stop(id))
            finally:
                del self._stopping[id]
            self.apply(self._assign)

    @asynccontextmanager
    async def stopped(self, *roles: str) -> AsyncIterator[None]:
        """Stop these processes in this order, and restart them after the block. cluster.json does not change, so they
        also restart if the agent is killed meanwhile."""
        self._held = roles
        try:
            for role in roles:
                await self._terminate([each for each in self.spec().processes if each.role == role])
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
        managed = list(self.spec().processes)
        control = [each for each in managed if each.role == "control"]
        await self._terminate([each for each in managed if each.role == "instance"])
        await self._terminate([each for each in managed if each.role not in ("control", "etcd")])
        if with_all_machines:
            await poll_until(lambda: self._all_dead([each.id for each in control]), POLL_S, _LEADER_EXIT_S)
        await self._terminate(control)
        await self._terminate(managed)
