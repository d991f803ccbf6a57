"""`python -m launcher`: a machine that runs instances for a control plane elsewhere.

The machine asks and the control plane answers, so the machine needs no port. The answer is kept in cluster.json: instances
are restarted while no control plane answers.
"""

import argparse
import asyncio
import random
import sys
from dataclasses import replace
from pathlib import Path

from clients.control import CONTROL
from clients.pki import with_tls_renewal
from cluster.engine import EngineName, engine_called
from launcher.data_directory import DataDirectory, DeploymentSpec, ProcessSpec
from launcher.local_processes import ProcessSupervisor
from launcher.nursery import ForkServer
from proto import control_pb2 as pb
from runtime import lifecycle, logs
from runtime.addresses import host_and_port
from runtime.clock import RealClock
from runtime.rpc.leader_discovery import control_argument
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.directory import add_tls_option
from volume.errors import VolumeError
from volume.limits import TIER_USUAL


async def _apply_assignments(given: argparse.Namespace, local: ProcessSupervisor) -> None:
    transport, last_error = SocketTransport(given.tls), ""
    while True:
        report = pb.ReportMachineRequest(machine=given.id, az=given.az, host=given.host)
        for facts in local.facts():
            report.process.add(
                **{name: getattr(facts, name) for name in pb.MachineProcess.DESCRIPTOR.fields_by_name}
            )
        try:
            reply = await CONTROL.ask(transport, given.control, report, pb.ReportMachineReply)
            wanted = {_process(each, given.options, given.engine) for each in reply.wanted}
            present = {replace(each, tier=TIER_USUAL) for each in local.spec().instances}
            if gone := [each.id for each in present - wanted]:
                await local.stop(gone)
            for id in gone:
                await local.remove(id)
            for process in wanted - present:
                local.add(process)
            last_error = ""
        except VolumeError as error:
            if last_error != (last_error := str(error)):
                logs.get_logger("machine").warning("machine.without_orders", reason=last_error)
            await asyncio.sleep(random.uniform(0.5, 1.0))


def _process(wanted: pb.AddInstanceRequest, options: list[str], options_engine: EngineName) -> ProcessSpec:
    if (engine := engine_called(wanted.engine)) is not options_engine:
        options = _without_settings(options)
    host, port = host_and_port(wanted.address)
    addresses = wanted.address, f"{host}:{port + 1}", wanted.sql
    return ProcessSpec(
        wanted.instance,
        "instance",
        wanted.az,
        *addresses,
        TIER_USUAL,  # only the control plane needs the tier, and a change must not restart the process
        wanted.cluster,
        tuple(options),
        engine=engine,
    )


def _without_settings(options: list[str]) -> list[str]:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--set", "--locale")
    return parser.parse_known_args(options)[1]


async def _serve(given: argparse.Namespace, stopping: asyncio.Event) -> int:
    folder = DataDirectory(given.dir)
    folder.make()
    kept = folder.load().instances if folder.exists() else ()
    folder.save(
        DeploymentSpec(given.id, 0, 0, "", (ProcessSpec("control", "control", "", given.control, ""), *kept))
    )
    local = ProcessSupervisor(folder, RealClock(), random.Random(), fork_server=ForkServer())
    async with asyncio.TaskGroup() as group:
        tasks = group.create_task(local.run()), group.create_task(_apply_assignments(given, local))
        await stopping.wait()
        for task in tasks:
            task.cancel()
    await local.stop_all()
    return 0


def main() -> int:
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
    given = parser.parse_args()
    given.options += ["--tls", str(given.tls.folder)] if given.tls else []
    if (folder := DataDirectory(given.dir)).exists() and folder.load().of_role("storage"):
        parser.error(f"{given.dir} contains a whole deployment: choose another --dir")
    logs.configure(given.dir / "log" / f"{given.id}.log")
    return lifecycle.run(with_tls_renewal(lambda stopping: _serve(given, stopping), given.tls))


if __name__ == "__main__":
    sys.exit(main())
