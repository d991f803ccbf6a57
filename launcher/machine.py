"""`python -m launcher.machine`: runs all processes of one machine in a deployment of several."""

import asyncio
import sys
from typing import Final

from clients.address_claims import claim_addresses
from clients.pki import keep_renewed
from clients.services import MACHINES
from cluster.versions import VERSION
from launcher.agent import EXPECTED_ERRORS, Agent
from launcher.assignment import running_of, settings_of, with_assignment
from launcher.command_lines import argument_parser
from launcher.conflict_files import ConflictFiles
from launcher.data_directory import DataDirectory, Stage
from launcher.fork_server import ForkServer
from launcher.machine_processes import MachineProcesses
from launcher.rotation import RotationInstaller
from proto import machines_pb2 as pb
from runtime import lifecycle, logs
from runtime.encryption.master_key import master_id_in
from runtime.loops import ErrorLog, run_loop
from runtime.rpc.leader_discovery import addresses_in
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Transport
from runtime.tls.directory import Policy, Tls, write_policy
from volume.errors import MachineRemoved

_REPORT_TIMEOUT_S: Final = 4.0
"""The control plane responds within a second."""

_PROBE_EVERY_S: Final = 1.0


class MachineAgent(Agent):
    """The agent of a machine that has created or joined a deployment. It calls `Machines.Report`."""

    def __init__(self, folder: DataDirectory, processes: MachineProcesses, transport: Transport) -> None:
        super().__init__(processes)
        self._folder = folder
        self._transport = transport
        self._control = str(folder.control_planes_file)
        self._conflicts = ConflictFiles(folder)
        self._rotation = RotationInstaller(folder, processes, transport)
        self._is_fresh = True
        self._may_list_foreign_hosts = True

    async def probe_control_planes(self, tls: Tls) -> None:
        """Probe the control planes' addresses for another deployment while none responds: no leader does then."""
        if self._report_errors.reason:
            hosts = await claim_addresses(tls, addresses_in(self._control))
            if self._report_errors.reason:
                self._may_list_foreign_hosts = True
                self._conflicts.add_foreign_hosts(hosts)

    async def _send_report(self) -> pb.ReportReply:
        try:
            assignment = await self._call_control_plane()
        except MachineRemoved:
            self._accept(pb.ReportReply(removed=True))
            raise
        self._is_fresh = False
        if self._may_list_foreign_hosts:
            self._may_list_foreign_hosts = False
            self._conflicts.clear_foreign_hosts()
        return assignment

    async def _call_control_plane(self) -> pb.ReportReply:
        spec = self._processes.spec()
        assert spec.machine is not None
        if spec.machine.has_new_settings:
            request = pb.ChangeSettingsRequest(settings=settings_of(spec))
            await MACHINES.ask(self._transport, self._control, request, pb.ChangeSettingsReply)
            self._processes.change(lambda spec: spec.with_machine(has_new_settings=False))
        report = pb.ReportRequest(
            machine=spec.machine.name,
            known_version=self._assignment.version,
            process=running_of(self._processes.statuses()),
            fresh=self._is_fresh,
            version=VERSION,
            master_key=master_id_in(self._folder.encryption_file),
            rotation=self._rotation.report,
        )
        return await MACHINES.ask(self._transport, self._control, report, pb.ReportReply, _REPORT_TIMEOUT_S)

    async def _apply(self, assignment: pb.ReportReply) -> bool:
        if assignment.removed:
            self._processes.change(lambda spec: spec.with_machine(stage=Stage.LEFT))
        if assignment.removed or assignment.end or self._conflicts.claimant():
            return False
        self._folder.save_control_planes(assignment.control_planes)
        policy = Policy(assignment.accepts_plain, tuple(assignment.removed_machines), tuple(assignment.hosts))
        write_policy(self._folder.tls_dir, policy)
        await self._processes.apply(lambda spec: with_assignment(spec, assignment))
        await self._rotation.perform(assignment.rotation)
        return True


async def _serve(folder: DataDirectory, fork_server: ForkServer, stopping: asyncio.Event) -> int:
    transport = SocketTransport(tls := Tls.load(folder.tls_dir))
    agent = MachineAgent(folder, MachineProcesses(folder, fork_server), transport)
    errors = ErrorLog("machine.probe_failed", *EXPECTED_ERRORS)
    probing = run_loop(lambda: agent.probe_control_planes(tls), _PROBE_EVERY_S, errors=errors)
    await agent.run(stopping, probing, keep_renewed(transport, tls, str(folder.control_planes_file)))
    await transport.close()
    return 0


def main() -> int:
    args = argument_parser("launcher.machine", __doc__).parse_args()
    logs.configure(args.dir / "log" / f"{args.id}.log")
    folder = DataDirectory(args.dir.parent)
    try:
        with folder.lock("machine.lock", wait=False):
            fork_server = ForkServer()
            return lifecycle.run(lambda stopping: _serve(folder, fork_server, stopping))
    except EXPECTED_ERRORS as error:
        print(f"machine: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
