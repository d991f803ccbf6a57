"""`python -m launcher.supervisor`: restarts the control plane of a deployment on loopback.

There the control plane restarts all other processes, this one included. The supervisor respects `sixfold faults kill control`,
and exits when no process of the deployment is left. On several machines, launcher/machine.py does this job.
"""

import asyncio
import random
import sys
from contextlib import suppress
from dataclasses import replace
from typing import Final

from cluster.processes import Action, plan_processes
from launcher import pids
from launcher.command_lines import argument_parser, supervisor_command_line
from launcher.data_directory import CONTROL_LOCK, SUPERVISOR, DataDirectory, DeploymentSpec, ProcessSpec
from launcher.fork_server import ForkServer
from launcher.local_processes import ProcessSupervisor
from runtime import lifecycle, logs
from runtime.clock import RealClock

_GRACE_S: Final = 1.0
"""The delay before a restart, because a signal to all processes of a service reaches them one by one."""


class SupervisorProcess(ProcessSupervisor):
    """Keeps the supervisor running. This is the control plane's side."""

    def __init__(self, folder: DataDirectory, fork_server: ForkServer) -> None:
        super().__init__(
            folder, RealClock(), random.Random(), lambda *_: supervisor_command_line(folder), fork_server
        )

    def spec(self) -> DeploymentSpec:
        return replace(super().spec(), processes=(ProcessSpec(SUPERVISOR, "supervisor", "", "", ""),))

    def _is_idle(self) -> bool:
        return True


class ControlPlaneProcess(ProcessSupervisor):
    """Keeps the control plane running. This is the supervisor's side."""

    def __init__(self, folder: DataDirectory, stopping: asyncio.Event) -> None:
        super().__init__(folder, RealClock(), random.Random())
        self._stopping = stopping

    def step(self) -> None:
        if not self.folder.exists() or self.spec().machine:
            self._stopping.set()
            return
        (control,) = self.statuses()
        if control.pid is None and not any(pids.find(self.folder, id) for id in self.spec().ids):
            self._stopping.set()
        elif plan_processes([control]).get(control.id) is Action.START:
            self._restart(control.id)

    def _restart(self, id: str) -> None:
        # Whoever holds the lock starts the control plane.
        with suppress(BlockingIOError), self.folder.lock(CONTROL_LOCK, wait=False):
            if pids.search(self.folder, id) is None:
                self._start(id)

    def _back_off(self, event: str, id: str, lived_s: float, now: float) -> None:
        super()._back_off(event, id, lived_s, now)
        self._record_of(id).start_at += _GRACE_S

    def _is_idle(self) -> bool:
        return self._record_of(self._spec.control.id).pid is not None

    def _managed(self) -> list[ProcessSpec]:
        return [self.spec().control]


async def _serve(folder: DataDirectory, stopping: asyncio.Event) -> int:
    async with asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(ControlPlaneProcess(folder, stopping).run())
        await stopping.wait()
        watching.cancel()
    return 0


def main() -> int:
    args = argument_parser("launcher.supervisor", __doc__).parse_args()
    logs.configure(args.dir / "log" / f"{args.id}.log")
    return lifecycle.run(lambda stopping: _serve(DataDirectory(args.dir.parent), stopping))


if __name__ == "__main__":
    sys.exit(main())
