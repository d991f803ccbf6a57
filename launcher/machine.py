"""`python -m launcher.machine`: runs all processes of one machine in a cluster of several.

The machine reports and the leading control plane answers, so the machine needs no port. The answer is kept in
cluster.json: processes are started and restarted while no control plane answers.
"""

import argparse
import asyncio
import random
import sys
from pathlib import Path
from typing import Any, Final

from clients.address_claims import claim_addresses
from clients.machines import MACHINES
from clients.pki import keep_renewed
from launcher.assignment import running_of, settings_of
from launcher.conflict_files import ConflictFiles
from launcher.data_directory import DataDirectory, LocalClusterError, Stage
from launcher.machine_processes import MachineProcesses
from launcher.nursery import ForkServer
from proto import machines_pb2 as pb
from runtime import lifecycle, logs
from runtime.clock import until_tick
from runtime.encryption.master_key import master_id_in
from runtime.rpc.leader_discovery import addresses_in
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Transport
from runtime.tls.directory import Policy, Tls, write_policy
from volume.errors import MachineRemoved, VolumeError

log = logs.get_logger("machine")

_ANSWER_S: Final = 4.0
"""The timeout of a report. The control plane responds within a second."""

_AGAIN_S: Final = 0.25
_PROBE_EVERY_S: Final = 1.0
_FAILURES: Final = (VolumeError, OSError, LocalClusterError)


class MachineAgent:
    """The machine's agent: it reports to the control plane, and applies the assignments in the responses.

    These are two loops, because a process may take seconds to exit, and a machine that does not report for so
    long counts as unreachable.
    """

    def __init__(self, folder: DataDirectory, processes: MachineProcesses, transport: Transport) -> None:
        self._folder = folder
        self._processes = processes
        self._transport = transport
        self._control = str(folder.control_planes_file)
        self._orders = pb.ReportReply()
        self._has_assignment = asyncio.Event()
        self._conflicts = ConflictFiles(folder)
        self._is_fresh = True
        self._complaints: dict[str, str] = {}

    @property
    def cluster_stops(self) -> bool:
        return self._orders.end

    async def report(self) -> None:
        """Report to the control plane until cancelled."""
        while True:
            try:
                was_fresh = self._is_fresh
                await self._report_once()
                if self._complaints.pop("machine.without_orders", None) or was_fresh:
                    self._conflicts.clear_foreign_hosts()
            except _FAILURES as error:
                if isinstance(error, MachineRemoved):
                    self._take(pb.ReportReply(removed=True))
                self._complain("machine.without_orders", error)
                await asyncio.sleep(_AGAIN_S * random.uniform(0.5, 1.0))

    async def probe_control_planes(self, tls: Tls) -> None:
        """Probe the control planes' addresses for another deployment, until cancelled.

        While no control plane responds, there is no leader to do that.
        """
        while True:
            await asyncio.sleep(until_tick(_PROBE_EVERY_S))
            if "machine.without_orders" not in self._complaints:
                continue
            try:
                hosts = await claim_addresses(tls, addresses_in(self._control))
                if "machine.without_orders" in self._complaints:
                    self._conflicts.add_foreign_hosts(hosts)
            except _FAILURES as error:
                self._complain("machine.probe_failed", error)

    async def apply_assignments(self) -> None:
        """Apply the assignments. Returns when the machine has to stop."""
        while True:
            await self._has_assignment.wait()
            self._has_assignment.clear()
            try:
                if self._orders.removed:
                    return self._processes.note(stage=Stage.LEFT)
                if self._orders.end or self._conflicts.claimant():
                    return
                self._folder.save_control_planes(self._orders.control_planes)
                policy = Policy(
                    self._orders.accepts_plain,
                    tuple(self._orders.removed_machines),
                    tuple(self._orders.hosts),
                )
                write_policy(self._folder.tls_dir, policy)
                await self._processes.carry_out(self._orders)
            except _FAILURES as error:
                self._complain("machine.orders_failed", error)

    async def _report_once(self) -> None:
        spec = self._processes.spec()
        assert spec.machine is not None
        if spec.machine.has_new_settings:
            request = pb.ChangeSettingsRequest(settings=settings_of(spec))
            await MACHINES.ask(self._transport, self._control, request, pb.ChangeSettingsReply)
            self._processes.note(has_new_settings=False)
        report = pb.ReportRequest(
            machine=spec.machine.name,
            known_version=self._orders.version,
            process=running_of(self._processes.facts()),
            fresh=self._is_fresh,
            master_key=master_id_in(self._folder.encryption_file),
        )
        asking = asyncio.create_task(
            MACHINES.ask(self._transport, self._control, report, pb.ReportReply, _ANSWER_S)
        )
        try:
            either: list[asyncio.Future[Any]] = [asking, self._processes.next_change()]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        finally:
            is_outdated = asking.cancel()
        if not is_outdated:
            self._take(asking.result())

    def _take(self, assignment: pb.ReportReply) -> None:
        self._is_fresh = False
        if not (self._orders.end or self._orders.removed):
            self._orders = assignment
            self._has_assignment.set()

    def _complain(self, event: str, error: Exception) -> None:
        if self._complaints.get(event) != str(error):
            self._complaints[event] = str(error)
            log.warning(event, reason=str(error))


async def _serve(folder: DataDirectory, fork_server: ForkServer, stopping: asyncio.Event) -> int:
    processes = MachineProcesses(folder, fork_server)
    transport = SocketTransport(tls := Tls.load(folder.tls_dir))
    reporter = MachineAgent(folder, processes, transport)
    async with asyncio.TaskGroup() as group:
        renewing = keep_renewed(transport, tls, str(folder.control_planes_file))
        others = [group.create_task(each) for each in (processes.run(), reporter.report(), renewing)]
        others.append(group.create_task(reporter.probe_control_planes(tls)))
        obeying = group.create_task(reporter.apply_assignments())
        obeying.add_done_callback(lambda _: stopping.set())
        await stopping.wait()
        obeying.cancel()
        # Reports continue in the meantime, so that the writer fails over to another machine at once.
        await processes.end_in_order(with_all_machines=reporter.cluster_stops)
        for task in others:
            task.cancel()
    await transport.close()
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m launcher.machine", description=__doc__)
    parser.add_argument("--id", required=True)
    parser.add_argument(
        "--dir", required=True, type=Path, help="directory of its log, inside the data directory"
    )
    given = parser.parse_args()
    logs.configure(given.dir / "log" / f"{given.id}.log")
    folder = DataDirectory(given.dir.parent)
    try:
        with folder.lock("machine.lock", wait=False):
            fork_server = ForkServer()
            return lifecycle.run(lambda stopping: _serve(folder, fork_server, stopping))
    except _FAILURES as error:
        print(f"machine: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
