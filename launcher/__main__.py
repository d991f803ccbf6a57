"""`python -m launcher`: a machine that runs instances for a control plane elsewhere."""

import argparse
import asyncio
import sys
from dataclasses import replace
from pathlib import Path

from clients.control import CONTROL
from clients.pki import with_tls_renewal
from cluster.engine import EngineName
from cluster.processes import DesiredState
from launcher.agent import RETRY_S, Agent
from launcher.assignment import process_from, running_of
from launcher.data_directory import DataDirectory, DeploymentSpec, ProcessSpec
from launcher.fork_server import ForkServer
from launcher.machine_processes import MachineProcesses
from proto import control_pb2
from proto import machines_pb2 as pb
from runtime import lifecycle, logs
from runtime.network.addresses import host_and_port
from runtime.rpc.leader_discovery import control_argument
from runtime.rpc.socket_transport import SocketTransport
from runtime.system.command_line import hide_secret_arguments
from runtime.tls.directory import add_tls_option


class ContainerAgent(Agent):
    """The agent of a machine that runs only instances. It calls `Control.ReportMachine`, which needs no certificate."""

    def __init__(self, args: argparse.Namespace, processes: MachineProcesses) -> None:
        super().__init__(processes)
        self._args = args
        self._transport = SocketTransport(args.tls)

    async def _send_report(self) -> pb.ReportReply:
        args, names = self._args, control_pb2.MachineProcess.DESCRIPTOR.fields_by_name
        if {it.id for it in self._processes.spec().instances} != {it.id for it in self._assignment.process}:
            await asyncio.sleep(RETRY_S)  # until the assignment is applied, each report is answered at once
        report = control_pb2.ReportMachineRequest(machine=args.id, az=args.az, host=args.host)
        for each in running_of(self._processes.statuses()):
            report.process.add(**{name: getattr(each, name) for name in names})
        reply = await CONTROL.ask(self._transport, args.control, report, control_pb2.ReportMachineReply)
        return pb.ReportReply(process=map(_as_process, reply.wanted))

    async def _apply(self, assignment: pb.ReportReply) -> bool:
        instances = [self._with_options(process_from(each)) for each in assignment.process]
        await self._processes.apply(lambda spec: replace(spec, processes=(spec.control, *instances)))
        return True

    def _with_options(self, process: ProcessSpec) -> ProcessSpec:
        options = self._args.options
        has_settings = process.engine is self._args.engine
        return replace(process, options=tuple(options if has_settings else _without_settings(options)))


def _as_process(wanted: control_pb2.AddInstanceRequest) -> pb.Process:
    host, port = host_and_port(wanted.address)
    return pb.Process(
        **{name: getattr(wanted, name) for name in ("az", "address", "sql", "cluster", "engine")},
        id=wanted.instance,
        role="instance",
        metrics=f"{host}:{port + 1}",
        wanted=DesiredState.RUNNING,
    )


def _without_settings(options: list[str]) -> list[str]:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--set", "--locale")
    return parser.parse_known_args(options)[1]


async def _serve(args: argparse.Namespace, stopping: asyncio.Event) -> int:
    folder = DataDirectory(args.dir)
    folder.make()
    kept = folder.load().instances if folder.exists() else ()
    folder.save(
        DeploymentSpec(args.id, 0, 0, "", (ProcessSpec("control", "control", "", args.control, ""), *kept))
    )
    await ContainerAgent(args, MachineProcesses(folder, ForkServer())).run(stopping)
    return 0


def main() -> int:
    hide_secret_arguments()
    parser = argparse.ArgumentParser(prog="python -m launcher", description=__doc__)
    parser.add_argument("--id", required=True, help="name of this machine")
    parser.add_argument("--az", required=True, help="its availability zone")
    parser.add_argument("--host", required=True, help="the IP address at which its instances listen")
    parser.add_argument("--dir", required=True, type=Path, help="its own data directory")
    parser.add_argument("--control", required=True, type=control_argument, metavar="HOST:PORT")
    parser.add_argument(
        "--engine",
        type=EngineName,
        choices=list(EngineName),
        default=EngineName.POSTGRES,
        help="only instances of this engine get --set and --locale (default %(default)s)",
    )
    parser.add_argument(
        "options", nargs="*", help="after --: extra arguments for each instance, such as --set"
    )
    add_tls_option(parser)
    args = parser.parse_args()
    args.options += ["--tls", str(args.tls.folder)] if args.tls else []
    if (folder := DataDirectory(args.dir)).exists() and folder.load().of_role("storage"):
        parser.error(f"{args.dir} contains a whole deployment: choose another --dir")
    logs.configure(args.dir / "log" / f"{args.id}.log")
    return lifecycle.run(with_tls_renewal(lambda stopping: _serve(args, stopping), args.tls))


if __name__ == "__main__":
    sys.exit(main())
