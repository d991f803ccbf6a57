"""The agent of a machine that does not run in the control plane's process.

The machine reports and the leading control plane answers, so the machine needs no port. The answer is kept in
cluster.json: processes are started and restarted while no control plane answers.
"""

import asyncio
import random
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import Any, Final

from launcher.data_directory import DataDirectoryError
from launcher.machine_processes import MachineProcesses
from proto import machines_pb2 as pb
from runtime.loops import ErrorLog, Signal
from volume.errors import VolumeError

RETRY_S: Final = 0.25
EXPECTED_ERRORS: Final = (VolumeError, OSError, DataDirectoryError)


class Agent(ABC):
    """An agent reports its machine's processes, and applies the assignments in the responses.

    These are two loops, because a process may take seconds to exit, and a machine that does not report for so
    long counts as unreachable. launcher/machine.py supplies the RPC.
    """

    def __init__(self, processes: MachineProcesses) -> None:
        self._processes = processes
        self._assignment = pb.ReportReply()
        self._assigned = Signal()
        self._report_errors = ErrorLog("machine.without_orders", *EXPECTED_ERRORS)

    @abstractmethod
    async def _send_report(self) -> pb.ReportReply:
        """Report once, and return the assignment. This is cancelled if a process changes in the meantime."""

    @abstractmethod
    async def _apply(self, assignment: pb.ReportReply) -> bool:
        """Apply an assignment. Returns False if the machine has to stop."""

    async def run(self, stopping: asyncio.Event, *others: Coroutine[Any, Any, object]) -> None:
        """Run the processes and the `others` until `stopping` is set or the machine has to stop."""
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each) for each in (self._processes.run(), self._report(), *others)]
            applying = group.create_task(self._apply_assignments())
            applying.add_done_callback(lambda _: stopping.set())
            await stopping.wait()
            applying.cancel()
            # Reports continue in the meantime, so that the writer fails over to another machine at once.
            await self._processes.stop_in_order(with_all_machines=self._assignment.end)
            for task in tasks:
                task.cancel()

    async def _report(self) -> None:
        while True:
            with self._report_errors:
                await self._report_once()
            if self._report_errors.reason:
                await asyncio.sleep(RETRY_S * random.uniform(0.5, 1.0))

    async def _report_once(self) -> None:
        sending = asyncio.create_task(self._send_report())
        try:
            either: list[asyncio.Future[Any]] = [sending, self._processes.next_change()]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        finally:
            is_outdated = sending.cancel()
        if not is_outdated:
            self._accept(sending.result())

    def _accept(self, assignment: pb.ReportReply) -> None:
        if not (self._assignment.end or self._assignment.removed):
            self._assignment = assignment
            self._assigned.set()

    async def _apply_assignments(self) -> None:
        errors = ErrorLog("machine.orders_failed", *EXPECTED_ERRORS)
        while True:
            await self._assigned.wait()
            with errors:
                if not await self._apply(self._assignment):
                    return
