"""`sixfold up` on one of several machines: checks its options, and bootstraps the deployment."""

from dataclasses import replace
from typing import Final

from clients.deployment.access import check_has_not_left, connect
from clients.deployment.sql_target import is_taken
from clients.reporting import command
from cluster.deployment_spec import DeploymentSpec, MachineSpec, Stage
from cluster.errors import CommandFailed
from cluster.routing.ports import BASE_PORTS, CONTROL_PORT
from proto import status_pb2 as pb
from proto.machines_pb2 import MakeJoinTokenReply, MakeJoinTokenRequest
from runtime.data_directory import DataDirectory
from runtime.network.addresses import address_at
from runtime.password_file import new_password, password_in_environment, read_password, write_password
from sixfold.display.output import console
from sixfold.local.layout import machine_ports
from sixfold.local.settings import Settings
from sixfold.local.stop import running, stop
from sixfold.multi_writer import writers_of
from sixfold.parsing.hosts import own_address

FIRST_NAME: Final = "m1"


def check_machine(spec: DeploymentSpec, settings: Settings) -> None:
    """Raise CommandFailed unless this data directory can become, or remain, one of several machines with
    these settings.
    """
    machine = spec.machine
    if machine is None and settings.listen is None:
        if settings.az is not None:
            raise CommandFailed("--az applies only to a deployment on several machines: add --listen ADDRESS")
        return
    if machine is None:
        return
    check_has_not_left(spec)
    kept = {"address": machine.host, "zone": machine.az, "base port": spec.base_port}
    for (what, value), requested in zip(
        kept.items(), (settings.listen, settings.az, settings.base_port), strict=True
    ):
        if requested not in (None, value):
            raise CommandFailed(
                f"the {what} of {machine.name} is {value}, and cannot be changed: to use another one,"
                " join as a new machine"
            )
    try:
        own_address(machine.host)
    except CommandFailed:
        raise CommandFailed(
            f"this machine no longer has the address {machine.host}: restore the address, or join with a"
            f" new data directory and run `sixfold machines remove {machine.name} --lost`"
        ) from None


def check_machine_ports(host: str, base_port: int, advice: str) -> None:
    """Check that the ports are free before a machine's first start. Raises CommandFailed."""
    for port in machine_ports(base_port):
        if is_taken(address := address_at(host, port)):
            raise CommandFailed(f"{address} is in use by another program; {advice}")


def prepare_bootstrap(folder: DataDirectory, spec: DeploymentSpec, settings: Settings) -> None:
    """Prepare for `bootstrap`: check the ports, and stop the deployment if it runs on loopback. Raises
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


def bootstrap(folder: DataDirectory, settings: Settings) -> DeploymentSpec:
    """Convert a stopped loopback deployment into the first of several machines. After an interruption, call
    this again.
    """
    from runtime.tls.certificates import bootstrap_ca  # slow to import

    assert settings.listen is not None
    machine = MachineSpec(FIRST_NAME, settings.az or "az1", settings.listen, Stage.FOUNDING, is_first=True)
    base_port = folder.load().base_port
    write_password(folder.password_file, _first_password(folder))
    bootstrap_ca(folder.tls_dir, machine.name, [machine.host])
    folder.save_control_planes([machine.at(base_port + CONTROL_PORT)])
    return folder.change(
        lambda it: replace(it, machine=machine, endpoint=machine.at(base_port), first_writers=writers_of(it))
    )


def _first_password(folder: DataDirectory) -> str:
    if given := password_in_environment():
        return given
    saved = read_password(folder.password_file) if folder.password_file.exists() else ""
    return saved or new_password()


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
        *(f"  sixfold machines join {address} --az {zone}" for zone in empty),
    ]
    lines.append(
        f"Each needs a single-use join token, valid for an hour. Create one with `{command('machines invite', dir=folder.path)}`."
    )
    if console.is_terminal:
        with connect(folder.path) as client:
            lines.append(f"First join token: {client.ask(MakeJoinTokenRequest(), MakeJoinTokenReply).token}")
    return lines
