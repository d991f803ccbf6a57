"""`sixfold invite` and `join`: add a machine to a deployment."""

import os
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from cluster.ports import BASE_PORTS, CONTROL_PORT
from cluster.versions import VERSION
from launcher.assignment import with_settings
from launcher.data_directory import DataDirectory, DeploymentSpec, MachineSpec
from proto import machines_pb2 as pb
from runtime.addresses import PORT_MAX, address_at, host_and_port, is_loopback
from runtime.aws_signature import KEY_FILE
from runtime.encryption.master_key import KeySource
from runtime.objects.opening import write_privately
from runtime.password_file import write_password, write_replica_password
from runtime.user_files import UserFile, chunks_of, decode_text
from sixfold.control_client import SLOW_S_MAX, ControlClient, ControlTarget
from sixfold.display.output import console
from sixfold.errors import CommandFailed
from sixfold.local.launch import run
from sixfold.local.machine_up import check_machine_ports
from sixfold.local.options import Api, Detach, Dns, MySql, Postgres, engine_options
from sixfold.local.replacement import NEEDS_ACCESS_TOKEN, remove_lost_machine
from sixfold.master_key import MasterKeyCommand, check_outside, key_source, store_data_key, use_master_key
from sixfold.options import DEFAULT_DIR, Control, Dir, connect, token_in_environment
from sixfold.parsing.hosts import (
    TypedAddress,
    address_towards,
    own_address,
    parse_address,
    parse_zone,
    resolve,
)
from volume.errors import NotTrusted, PeerUnavailable

_TOKEN_BYTES_MAX: Final = 4096
_MAKE_ONE: Final = "create one with `sixfold invite` on a machine of the deployment"


def invite(dir: Dir = DEFAULT_DIR, control: Control = None) -> None:
    """Print a single-use join token for a new machine. It expires after an hour."""
    if control is None and DataDirectory(dir).load().machine is None:
        raise CommandFailed(
            "this deployment listens only on loopback: run `sixfold up --listen ADDRESS` to let machines join"
        )
    with connect(dir, control) as client:
        typer.echo(client.ask(pb.MakeJoinTokenRequest(), pb.MakeJoinTokenReply).token)


def join(
    address: Annotated[
        str,
        typer.Argument(
            metavar="ADDRESS", help="A running machine with a control plane, such as the first machine."
        ),
    ],
    az: Annotated[
        str | None,
        typer.Option(
            "--az",
            parser=parse_zone,
            metavar="AZ",
            help="This machine's zone: az1, az2 or az3. Required without --replace.",
        ),
    ] = None,
    replaces: Annotated[
        str,
        typer.Option(
            "--replace",
            metavar="MACHINE",
            help="Remove this permanently lost machine, and join its zone. Needs an administrator's access"
            " token instead of a join token.",
        ),
    ] = "",
    dir: Dir = DEFAULT_DIR,
    listen: Annotated[
        str | None,
        typer.Option(
            metavar="ADDRESS",
            help="This machine's address. Default: the one that routes to the other machine.",
        ),
    ] = None,
    name: Annotated[
        str, typer.Option("--name", metavar="NAME", help="This machine's name. Default: m2, m3, ...")
    ] = "",
    token_file: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Read the join token from this file; - is standard input."),
    ] = None,
    detach: Detach = False,
    postgres: Postgres = None,
    mysql: MySql = None,
    api: Api = None,
    dns: Dns = None,
    master_key_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The master key, if the deployment is encrypted.")
    ] = None,
    master_key_command: MasterKeyCommand = None,
) -> None:
    """Join this machine to a deployment, and start it.

    The command prompts for a join token from `sixfold invite`, unless
    --token-file or SIXFOLD_TOKEN provides one. If the data directory has
    already joined, it only starts the machine.
    """
    if not (az or replaces):
        raise typer.BadParameter("specify this machine's zone: az1, az2 or az3", param_hint="--az")
    folder, other = DataDirectory(dir), parse_address(address)
    host = listen and own_address(parse_address(listen).host)
    master = key_source(master_key_file, master_key_command)
    if not folder.exists():
        check_outside(folder, master)
        token = _read_token(token_file, NEEDS_ACCESS_TOKEN if replaces else _MAKE_ONE)
        _join(folder, other, MachineSpec(name, az or "", host or ""), token, master, replaces)
    elif _has_own_deployment(folder, other):
        raise CommandFailed(
            f"{folder.path} already contains a deployment: choose an empty directory with --dir"
        )
    else:
        use_master_key(folder, master)
    os.environ.pop("SIXFOLD_TOKEN", None)  # the engines must not inherit it
    run(
        dir,
        replace(engine_options(None, postgres, mysql), listen=host, az=az, api=api, dns=dns),
        detach=detach,
    )


def _has_own_deployment(folder: DataDirectory, other: TypedAddress) -> bool:
    """Return whether `sixfold up` has created a deployment here that `other` does not belong to."""
    from runtime.tls.directory import read_policy  # slow to import

    machine = folder.load().machine
    if machine is None:
        return True
    if not machine.is_first:
        return False
    hosts = {machine.host, *read_policy(folder.tls_dir).hosts}
    return other.host not in hosts and hosts.isdisjoint(resolve(other.host))


def _first_line() -> str:
    """Read one line of standard input, without waiting for its writer to close it."""
    file = UserFile(iter(partial(os.read, sys.stdin.fileno(), _TOKEN_BYTES_MAX), b""), "the token")
    line = b""
    for chunk in file:
        if b"\n" in (line := line + chunk) or len(line) > _TOKEN_BYTES_MAX:
            break
    return line.partition(b"\n")[0].decode(errors="replace")


def _read_token(file: Path | None, advice: str) -> str:
    if file is not None:
        try:
            with sys.stdin.buffer if str(file) == "-" else file.open("rb") as source:
                token = decode_text(chunks_of(source), f"the token in {file}")
        except OSError as error:
            raise CommandFailed(f"cannot read the join token in {file}: {error.strerror}") from error
    elif not (token := token_in_environment()):
        token = typer.prompt("Token", hide_input=True) if sys.stdin.isatty() else _first_line()
    if not token.strip():
        raise CommandFailed(f"a join token is required, in SIXFOLD_TOKEN or --token-file: {advice}")
    if not (all(token.strip().partition(".")) and token.strip().isascii()):
        raise CommandFailed(f"the join token is invalid or incomplete: {advice}")
    return token.strip()


def _join(
    folder: DataDirectory,
    other: TypedAddress,
    spec: MachineSpec,
    token: str,
    master: KeySource | None,
    replaces: str,
) -> None:
    """Join the deployment. cluster.json is written last, and until then the same join token can be used
    again.
    """
    control = _find_control(other, token)
    host, port = host_and_port(control.address)
    spec = replace(spec, host=spec.host or address_towards(host))
    if spec.host == host:
        raise CommandFailed(f"{other} is this machine: specify another running machine of the deployment")
    check_machine_ports(spec.host, port - CONTROL_PORT, "all machines of a deployment use the same ports")
    if folder.path.is_dir() and any(folder.path.glob("*/log")):
        raise CommandFailed(
            f"{folder.path} contains files of an earlier deployment: choose an empty directory with --dir"
        )
    key_ids = [each.id for each in master.candidates()] if master else [""]
    if replaces:
        az, token = remove_lost_machine(control, replaces, spec.az, has_master_key=master is not None)
        spec, control = replace(spec, az=az), control._replace(token=token)
    _register(folder, control, spec, master, key_ids)


def _register(
    folder: DataDirectory,
    control: ControlTarget,
    spec: MachineSpec,
    master: KeySource | None,
    key_ids: list[str],
) -> None:
    from runtime.tls.certificates import make_key, make_request  # slow to import
    from runtime.tls.directory import write_identity

    folder.make()
    key = make_key()
    request = pb.JoinRequest(
        secret=control.token.partition(".")[0],
        name=spec.name,
        az=spec.az,
        host=spec.host,
        certificate_request=make_request(key).encode(),
        master_key=key_ids[0],
        other_master_keys=key_ids[1:],
        version=VERSION,
    )
    with ControlClient(control) as client:
        reply = client.ask(request, pb.JoinReply, SLOW_S_MAX)
    store_data_key(folder, master, reply.wrapped_key)
    write_identity(folder.tls_dir, reply.authority.decode(), reply.certificate.decode(), key)
    write_password(folder.password_file, reply.password)
    write_replica_password(folder.password_file, reply.replica_password)
    write_privately(folder.data_dir("api") / KEY_FILE, reply.api_key_file)
    folder.save_control_planes(reply.control_planes)
    empty = DeploymentSpec("", 0, 0, "", (), machine=replace(spec, name=reply.name))
    folder.save(with_settings(empty, reply.settings))
    console.out(f"Joined the deployment as {reply.name}, in {spec.az}, at {spec.host}.")


def _find_control(other: TypedAddress, token: str) -> ControlTarget:
    """Find the control plane. Users give the SQL port, the control plane's port, or none. Raises
    CommandFailed.
    """
    hosts = [each for each in resolve(other.host) if not is_loopback(each)]
    if not hosts:
        raise CommandFailed(f"{other} is this machine: specify the --listen address of the first machine")
    ports = [each + CONTROL_PORT for each in ([other.port] if other.port else BASE_PORTS.values())]
    ports = [each for each in (*ports, other.port) if each and each <= PORT_MAX]
    for address in (address_at(host, port) for port in ports for host in hosts):
        with ControlClient(control := ControlTarget(address, token=token)) as client:
            try:
                client.verify_peer()
            except NotTrusted as error:
                raise CommandFailed(f"{error}; {_MAKE_ONE}") from error
            except PeerUnavailable:
                continue
        return control
    raise CommandFailed(
        f"no deployment is responding at {address_at(other.host, ports[0])}: check that `sixfold up"
        " --listen` is running there, and that its firewall admits this machine. If it has a"
        " --base-port, use ADDRESS:PORT"
    )
