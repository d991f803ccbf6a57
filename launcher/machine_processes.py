"""The processes of one machine among several. Unlike on loopback, the control plane is one of them."""

import asyncio

from launcher.local_cluster import ProcessSpec, Stage
from launcher.local_processes import SETTLE_S_MAX, LocalProcesses
from launcher.machine_orders import as_ordered, must_end
from launcher.plan import plan_processes
from proto import machines_pb2 as pb


class MachineProcesses(LocalProcesses):
    _seen: object = None
    _waiter: asyncio.Future[None] | None = None

    def next_change(self) -> asyncio.Future[None]:
        """Done when a process has started, ended or paused. An earlier future is forgotten."""
        self._waiter = asyncio.get_running_loop().create_future()
        return self._waiter

    def step(self) -> None:
        super().step()
        self._note_changes()

    async def carry_out(self, orders: pb.ReportReply) -> None:
        """Make cluster.json and the processes agree with an answer. Safe to repeat. Raises VolumeBusy."""
        before = self.spec()
        if (after := as_ordered(before, orders)) == before:
            return
        if ending := must_end(before, after):
            await self.stop(ending)
        for id in set(ending) - {each.id for each in after.processes}:
            await self.remove(id)
        for process in set(after.processes) - set(before.processes):
            self._forget_crashes(process.id)
        self._change(lambda spec: as_ordered(spec, orders))
        self.step()
        await self._until(lambda: not plan_processes(self.facts()), SETTLE_S_MAX / 10)
        self._note_changes()

    def note(self, **changes: Stage | bool) -> None:
        """Change fields of the machine itself in cluster.json."""
        self._change(lambda spec: spec.with_machine(**changes))

    def _note_changes(self) -> None:
        before, self._seen = self._seen, [(each.id, each.pid, each.paused) for each in self.facts()]
        if self._seen != before and self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _ours(self) -> list[ProcessSpec]:
        spec = self.spec()
        is_founding = spec.machine is not None and spec.machine.stage is Stage.FOUNDING
        return [spec.control] if is_founding else list(spec.processes)
