"""The agent of a machine: reports its processes to the leading control plane, and applies the response.

So the machine needs no port. The response is kept in cluster.json, and processes are restarted while no control
plane answers.
"""

import asyncio
import random
import time
from dataclasses import replace
from typing import Any, Final

from clients.address_claims import claim_addresses
from clients.pki import keep_renewed
from clients.services import MACHINES
from cluster.deployment_spec import DataDirectoryError, DeploymentSpec, Stage
from cluster.processes import LOOPBACK, DesiredState
from cluster.versions import VERSION
from launcher.assignment import running_of, settings_of, with_assignment
from launcher.local_processes import ProcessSupervisor
from launcher.rotation import RotationInstaller
from proto import machines_pb2 as pb
from runtime.conflict_files import ConflictFiles
from runtime.data_directory import DataDirectory
from runtime.encryption.master_key import master_id_in
from runtime.loops import ErrorLog, Signal, run_loop
from runtime.rpc.leader_discovery import addresses_in
from runtime.rpc.local_users import owners_of
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.directory import Policy, Tls, write_policy
from volume.errors import MachineRemoved, PeerUnavailable, VolumeError

EXPECTED_ERRORS: Final = (VolumeError, OSError, DataDirectoryError)

_RETRY_S: Final = 0.25
_FIRST_RETRY_S: Final = 0.03
_CONTROL_START_S: Final = 10.0
"""For this long, the only machine expects that its control plane is still starting, and retries sooner."""

_REPORT_TIMEOUT_S: Final = 4.0
"""The control plane responds within a second."""

_PROBE_EVERY_S: Final = 1.0


class Agent:
    """Reports and applies in two loops, because a machine that does not report for seconds counts as unreachable."""

    def __init__(self, folder: DataDirectory, processes: ProcessSupervisor) -> None:
        spec = processes.spec()
        self._folder = folder
        self._processes = processes
        self._tls = Tls.load(folder.tls_dir) if spec.machine else None
        # An assignment can delete data, and on loopback any user can take the port of a control plane that is down.
        deployment = "" if self._tls else folder.deployment_id()
        self._transport = SocketTransport(self._tls, deployment=deployment, owners=owners_of(folder.path))
        self._control = folder.control_address(spec)
        self._conflicts = ConflictFiles(folder)
        self._rotation = RotationInstaller(folder, processes, self._transport)
        self._assignment = pb.ReportReply()
        self._assigned = Signal()
        self._report_errors = ErrorLog("machine.without_orders", *EXPECTED_ERRORS)
        self._is_fresh = True
        self._may_list_foreign_hosts = True

    async def run(self, stopping: asyncio.Event) -> int:
        """Run the processes until `stopping` is set or the machine has to stop."""
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each) for each in (self._processes.run(), self._report())]
            if tls := self._tls:
                errors = ErrorLog("machine.probe_failed", *EXPECTED_ERRORS)
                probing = run_loop(lambda: self._probe_control_planes(tls), _PROBE_EVERY_S, errors=errors)
                tasks += map(group.create_task, (probing, keep_renewed(self._transport, tls, self._control)))
            either = [group.create_task(each) for each in (self._apply_assignments(), stopping.wait())]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            for each in either:
                each.cancel()
            # Reports continue in the meantime, so that the writer fails over to another machine at once.
            await self._processes.stop_in_order(with_all_machines=self._assignment.end)
            for task in tasks:
                task.cancel()
        await self._transport.close()
        return 0

    async def _probe_control_planes(self, tls: Tls) -> None:
        """Probe the control planes' addresses for another deployment while none responds: no leader does then."""
        if self._report_errors.reason:
            hosts = await claim_addresses(tls, addresses_in(self._control))
            if self._report_errors.reason:
                self._may_list_foreign_hosts = True
                self._conflicts.add_foreign_hosts(hosts)

    async def _report(self) -> None:
        starts_until_s = time.monotonic() + _CONTROL_START_S
        while True:
            with self._report_errors:
                try:
                    await self._report_once()
                except PeerUnavailable:
                    if self._processes.is_assigned or time.monotonic() > starts_until_s:
                        raise
                    await asyncio.sleep(_FIRST_RETRY_S)
            if self._report_errors.reason:
                await asyncio.sleep(_RETRY_S * random.uniform(0.5, 1.0))

    async def _report_once(self) -> None:
        """A report is cancelled if a process changes before the response arrives."""
        sending = asyncio.create_task(self._send_report())
        try:
            either: list[asyncio.Future[Any]] = [sending, self._processes.next_change()]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        finally:
            is_outdated = sending.cancel()
        if is_outdated:
            return
        try:
            self._accept(sending.result())
        except MachineRemoved:
            self._accept(pb.ReportReply(removed=True))
            raise
        self._is_fresh = False
        if self._may_list_foreign_hosts:
            self._may_list_foreign_hosts = False
            self._conflicts.clear_foreign_hosts()

    async def _send_report(self) -> pb.ReportReply:
        spec = self._processes.spec()
        if spec.machine and spec.machine.has_new_settings:
            request = pb.ChangeSettingsRequest(settings=settings_of(spec))
            await MACHINES.ask(self._transport, self._control, request, pb.ChangeSettingsReply)
            self._processes.change(lambda spec: spec.with_machine(has_new_settings=False))
        report = pb.ReportRequest(
            machine=spec.machine.name if spec.machine else LOOPBACK,
            known_version=0 if spec.unreported else self._assignment.version,
            process=running_of(self._processes.statuses()),
            fresh=self._is_fresh,
            wanted=self._requests_in(spec),
            version=VERSION,
            master_key=master_id_in(self._folder.encryption_file),
            rotation=self._rotation.report,
        )
        reply = await MACHINES.ask(self._transport, self._control, report, pb.ReportReply, _REPORT_TIMEOUT_S)
        if spec.unreported:  # a command may have changed them again
            self._processes.change(lambda now: replace(now, unreported=()) if now == spec else now)
        return reply

    def _requests_in(self, spec: DeploymentSpec) -> dict[str, str]:
        """The desired states that the metadata may lack. A restart of the agent alone ends no fault."""
        return {
            each.id: each.wanted
            for each in spec.processes
            if (self._is_fresh or each.id in spec.unreported) and each.wanted is not DesiredState.STOPPED
        }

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

    async def _apply(self, assignment: pb.ReportReply) -> bool:
        """Returns False if the machine has to stop."""
        if assignment.removed:
            self._processes.change(lambda spec: spec.with_machine(stage=Stage.LEFT))
        if assignment.removed or assignment.end or self._conflicts.claimant():
            return False
        if self._tls:
            self._folder.save_control_planes(assignment.control_planes)
            removed, hosts = tuple(assignment.removed_machines), tuple(assignment.hosts)
            write_policy(self._tls.folder, Policy(assignment.accepts_plain, removed, hosts))
        self._processes.apply(lambda spec: with_assignment(spec, assignment))
        await self._rotation.perform(assignment.rotation)
        return True
