"""Registers this machine with a deployment."""

import os
from dataclasses import replace
from pathlib import Path

from clients.deployment.access import TypedAddress
from clients.deployment.control_client import SLOW_S_MAX, ControlClient, ControlTarget
from cluster.deployment_spec import DeploymentSpec, MachineSpec
from cluster.errors import CommandFailed
from cluster.routing.ports import BASE_PORTS, CONTROL_PORT
from cluster.versions import VERSION
from launcher.assignment import with_settings
from proto import machines_pb2 as pb
from runtime.aws.signature import KEY_FILE
from runtime.data_directory import DataDirectory
from runtime.encryption.master_key import KeySource
from runtime.network.addresses import PORT_MAX, address_at, host_and_port, is_loopback
from runtime.objects.opening import write_privately
from runtime.password_file import write_password, write_replica_password
from sixfold.commands.machines.join_token import NEEDS_JOIN_TOKEN, read_join_token
from sixfold.display.output import console
from sixfold.local.machine_up import check_machine_ports
from sixfold.local.master_key import check_outside, store_data_key, use_master_key
from sixfold.local.replacement import NEEDS_ACCESS_TOKEN, remove_lost_machine
from sixfold.parsing.hosts import address_towards, resolve
from volume.errors import NotTrusted, PeerUnavailable


def ensure_joined(
    folder: DataDirectory,
    other: TypedAddress,
    spec: MachineSpec,
    token_file: Path | None,
    master: KeySource | None,
    replaces: str,
    *,
    no_reader: bool,
) -> None:
    """Join the deployment of `other`, unless the data directory has done so. `replaces` names a lost machine."""
    if not folder.exists():
        check_outside(folder, master)
        token = read_join_token(token_file, NEEDS_ACCESS_TOKEN if replaces else NEEDS_JOIN_TOKEN)
        _join(folder, other, spec, token, master, replaces, no_reader=no_reader)
    elif _has_own_deployment(folder, other):
        raise CommandFailed(
            f"{folder.path} already contains a deployment: choose an empty directory with --dir"
        )
    else:
        use_master_key(folder, master)
    os.environ.pop("SIXFOLD_TOKEN", None)  # the engines must not inherit it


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


def _join(
    folder: DataDirectory,
    other: TypedAddress,
    spec: MachineSpec,
    token: str,
    master: KeySource | None,
    replaces: str,
    *,
    no_reader: bool,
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
    _register(folder, control, spec, master, key_ids, no_reader=no_reader)


def _register(
    folder: DataDirectory,
    control: ControlTarget,
    spec: MachineSpec,
    master: KeySource | None,
    key_ids: list[str],
    *,
    no_reader: bool,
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
        no_reader=no_reader,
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
                raise CommandFailed(f"{error}; {NEEDS_JOIN_TOKEN}") from error
            except PeerUnavailable:
                continue
        return control
    raise CommandFailed(
        f"no deployment is responding at {address_at(other.host, ports[0])}: check that `sixfold up"
        " --listen` is running there, and that its firewall admits this machine. If it has a"
        " --base-port, use ADDRESS:PORT"
    )
