"""`sixfold up` on one of several machines: bootstraps the deployment, and tolerates missing machines."""

import secrets
import time
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from cluster.ports import BASE_PORTS, CONTROL_PORT
from cluster.processes import DesiredState
from launcher import pids
from launcher.data_directory import MACHINE, DataDirectory, DeploymentSpec, MachineSpec, Stage
from proto import status_pb2 as pb
from proto.control_pb2 import AddInstanceRequest
from proto.machines_pb2 import MakeJoinTokenReply, MakeJoinTokenRequest
from runtime.addresses import address_at
from runtime.password_file import password_in_environment, read_password, write_password
from sixfold.control_client import ControlClient
from sixfold.display.command_hints import command
from sixfold.display.output import console
from sixfold.display.region_status import is_secondary
from sixfold.engines import CLIENTS
from sixfold.errors import CommandFailed
from sixfold.local.layout import machine_ports
from sixfold.local.readiness import (
    CRASHES_MAX,
    StartDeadline,
    did_not_start,
    problem_of,
    readiness_problem,
    status_or_none,
    until_others_serve,
)
from sixfold.local.settings import Settings, is_taken
from sixfold.local.stop import running, stop
from sixfold.options import check_has_not_left, control_address
from sixfold.parsing.hosts import own_address
from volume.ids import MAIN_VOLUME
from volume.limits import TIER_USUAL

FIRST_NAME: Final = "m1"
READY_S_MAX: Final = 180.0
ALONE_S_MAX: Final = 20.0
"""How long `up` waits while other machines are missing. After a power failure they start in any order."""

_SQL_CONNECT_S: Final = 2


def check_machine(spec: DeploymentSpec, settings: Settings) -> None:
    """Raise CommandFailed unless this data directory can become, or remain, one of several machines with
    these settings.
    """
    machine = spec.machine
    if machine is None and settings.listen is None:
        if settings.az is not None:
            raise CommandFailed("--az applies only to a deployment on several machines: add --listen ADDRESS")
        return
    if spec.is_group or (settings.writers or 1) > 1:
        raise CommandFailed(
            "a multi-writer cluster runs only on one machine: use either --writers or --listen"
        )
    if machine is None:
        return
    check_has_not_left(spec)
    kept = {"address": machine.host, "zone": machine.az, "base port": spec.base_port}
    for (what, value), wish in zip(
        kept.items(), (settings.listen, settings.az, settings.base_port), strict=True
    ):
        if wish not in (None, value):
            raise CommandFailed(
                f"the {what} of {machine.name} is {value}, and cannot be changed: to use another one,"
                " join as a new machine"
            )
    try:
        own_address(machine.host)
    except CommandFailed:
        raise CommandFailed(
            f"this machine no longer has the address {machine.host}: restore the address, or join with a"
            f" new data directory and run `sixfold leave {machine.name} --lost`"
        ) from None


def check_machine_ports(host: str, base_port: int, advice: str) -> None:
    """Check that the ports are free before a machine's first start. Raises CommandFailed."""
    for port in machine_ports(base_port):
        if is_taken(address := address_at(host, port)):
            raise CommandFailed(f"{address} is in use by another program; {advice}")


def prepare_bootstrap(folder: DataDirectory, spec: DeploymentSpec, settings: Settings) -> None:
    """Prepare for `found`: check the ports, and stop the deployment if it runs on loopback. Raises
    CommandFailed.
    """
    assert settings.listen is not None
    _first_password(folder)  # reject an invalid password while the deployment still runs
    advice = "choose other ports with --base-port"
    check_machine_ports(settings.listen, settings.base_port or spec.base_port, advice)
    if folder.exists() and running(folder, spec):
        console.out("Restarting the deployment. Clients now need TLS and a password.")
        stop(folder, spec)
    elif folder.exists():
        console.out("Clients now need TLS and a password.")


def found(folder: DataDirectory, settings: Settings) -> DeploymentSpec:
    """Convert a stopped loopback deployment into the first of several machines. After an interruption, call
    this again.
    """
    from runtime.tls.certificates import found_cluster  # slow to import

    assert settings.listen is not None
    machine = MachineSpec(FIRST_NAME, settings.az or "az1", settings.listen, Stage.FOUNDING, is_first=True)
    base_port = folder.load().base_port
    write_password(folder.password_file, _first_password(folder))
    found_cluster(folder.tls_dir, machine.name, [machine.host])
    folder.save_control_planes([machine.at(base_port + CONTROL_PORT)])
    return folder.change(lambda spec: replace(spec, machine=machine, endpoint=machine.at(base_port)))


def _first_password(folder: DataDirectory) -> str:
    if given := password_in_environment():
        return given
    return (
        read_password(folder.password_file) if folder.password_file.exists() else ""
    ) or secrets.token_hex(16)


def wait_for_machine(folder: DataDirectory, process: pids.Child | None, readers: int = 0) -> str:
    """Wait until this machine's processes are ready and the writer accepts connections.

    Other machines may depend on this one, so on a timeout it keeps running, and the result tells the user
    what is missing. Only the first start of the first machine raises CommandFailed on a timeout. `process` is
    the machine's agent, if it was just started.
    """
    machine = folder.load().machine
    deadline, deadline_alone = StartDeadline(READY_S_MAX), time.monotonic() + ALONE_S_MAX
    assert machine is not None
    is_founding = machine.stage is Stage.FOUNDING
    with ControlClient(control_address(folder.path)) as client, console.status("starting") as spinner:
        while True:
            _check_alive(folder, process)
            status = status_or_none(client)
            if status is None or not status.machines:
                problems = ["a reachable control plane"]
            else:
                problems = _problems(folder, status, may_fail=is_founding)
                if not problems and _add_readers(client, status, readers):
                    continue
            if not problems:
                until_others_serve(folder, client)
                return ""
            if status is not None and (broken := _broken(status, machine.name)):
                return (
                    f"{did_not_start(folder, broken.id, broken.last_exit)}. The other processes keep running."
                )
            spinner.update(f"waiting for {', '.join(problems)}")
            is_alone = status is None or any(each.state == "silent" for each in status.machines)
            deadline.watch(status.instances if status else ())
            if time.monotonic() > deadline_alone if is_alone and not is_founding else deadline.has_passed:
                if is_founding:
                    raise did_not_start(folder, "control", f"still waiting for {', '.join(problems)}")
                watch = command("status", dir=folder.path)
                return (
                    f"{machine.name} is not ready: it is still waiting for {', '.join(problems)}."
                    f" Startup continues in the background; `{watch}` shows the progress."
                )
            client.wait_for_change()


def has_broken_process(folder: DataDirectory) -> bool:
    """Return whether a process of this machine is in a crash loop."""
    machine = folder.load().machine
    with ControlClient(control_address(folder.path)) as client:
        status = status_or_none(client)
    return machine is not None and status is not None and _broken(status, machine.name) is not None


def _check_alive(folder: DataDirectory, process: pids.Child | None) -> None:
    if process is not None and process.poll() is not None:
        check_machine(folder.load(), Settings())  # it may have learned that it was removed
        raise did_not_start(folder, MACHINE, f"exited with status {process.returncode}")


def _problems(folder: DataDirectory, status: pb.ClusterStatus, *, may_fail: bool) -> list[str]:
    spec, problems = folder.load(), []
    assert spec.machine is not None
    is_heard = any(each.name == spec.machine.name and each.state != "silent" for each in status.machines)
    if spec.machine.stage is Stage.FOUNDING or not (is_heard and spec.of_role("endpoints")):
        return ["its first assignment"]
    for each in _needed(status, spec.machine.name):
        id = each.id.partition("@")[0]
        if problem := problem_of(folder, each, status) if may_fail else readiness_problem(each, status):
            problems.append(f"{id} ({problem})")
    needs_writer = not (problems or status.idle or is_secondary(status))
    if needs_writer and status.capacity.HasField("pause_after_s"):  # a connection would resume the cluster
        return [] if is_taken(spec.endpoint) else [f"a gateway at {spec.endpoint}"]
    if needs_writer and not CLIENTS[spec.engine].answers(spec.endpoint, _SQL_CONNECT_S):
        problems.append(f"a writer at {spec.endpoint}")
    return problems


def _needed(status: pb.ClusterStatus, machine: str) -> Collection[pb.Process]:
    """Return the processes to wait for. The database works without api and etcd, whose crashes `warnings`
    reports.
    """
    started = (
        each for each in status.processes if each.machine == machine and each.wanted != DesiredState.STOPPED
    )
    return [each for each in started if each.role not in ("api", "etcd") or not each.crashes]


def _broken(status: pb.ClusterStatus, machine: str) -> pb.Process | None:
    failing = (each for each in _needed(status, machine) if readiness_problem(each, status))
    return next((each for each in failing if each.crashes >= CRASHES_MAX), None)


def _add_readers(client: ControlClient, status: pb.ClusterStatus, readers: int) -> bool:
    """Add the missing readers. Return False if none were missing."""
    missing = readers + 1 - len(status.instances) if readers else 0
    for _ in range(missing):
        client.change(AddInstanceRequest(cluster=MAIN_VOLUME, tier=TIER_USUAL))
    return missing > 0


def how_to_join(spec: DeploymentSpec, status: pb.ClusterStatus, folder: DataDirectory) -> list[str]:
    """Return join instructions, unless every zone has a machine. A join token is shown only on a terminal,
    because other output ends up in logs.
    """
    assert spec.machine is not None
    empty = sorted(
        {zone for each in status.machines for zone in each.stands_in_for} - {m.az for m in status.machines}
    )
    if not empty:
        return []
    host = next((each.host for each in status.machines if each.runs_control), spec.machine.host)
    address = host if spec.base_port in BASE_PORTS.values() else address_at(host, spec.base_port)
    lines = [
        "To add machines, run on each one:",
        *(f"  sixfold join {address} --az {zone}" for zone in empty),
    ]
    lines.append(
        f"Each needs a single-use join token, valid for an hour. Create one with `{command('invite', dir=folder.path)}`."
    )
    if console.is_terminal:
        with ControlClient(control_address(folder.path)) as client:
            lines.append(f"First join token: {client.ask(MakeJoinTokenRequest(), MakeJoinTokenReply).token}")
    return lines
