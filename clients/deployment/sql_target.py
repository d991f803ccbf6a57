"""Finds the address and the login with which a command reaches a cluster's engine."""

import errno
import socket

from clients.deployment.access import connect
from clients.deployment.cluster_status import ask_instances, status_of
from clients.deployment.engines import login_of
from clients.deployment.readiness import is_paused_or_resuming, is_secondary, resume_and_wait
from cluster.engine import EngineName, Login, parse_engine_name
from cluster.errors import CommandFailed
from cluster.instance_state import InstanceState, state_of
from cluster.regions import cluster_option
from cluster.states import MachineState, ProcessState
from proto.status_pb2 import ClusterStatus
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.network.addresses import host_and_port
from volume.ids import MAIN_VOLUME


def connection_target(
    data_dir: DataDirectory, control: str | None, cluster: str, instance: str | None, *, reader: bool
) -> tuple[EngineName, str, Login]:
    """Return the engine, address and login for the cluster's writer, one of its readers, or the named
    instance.
    """
    status, address = status_and_address(data_dir, control, cluster, instance, reader=reader)
    return parse_engine_name(status.engine), address, login_of(status.instances)


def status_and_address(
    data_dir: DataDirectory, control: str | None, cluster: str, instance: str | None, *, reader: bool
) -> tuple[ClusterStatus, str]:
    """Like `connection_target`, for a caller that needs more of the cluster's status."""
    with_readers = reader or instance is not None
    if control is not None or data_dir.load().machine:
        status = _status_after_resume(data_dir, cluster, control, with_readers=with_readers)
        if status.control_plane == ProcessState.DOWN:
            _add_own_machine(status, data_dir)
        elif status.machines:
            status.endpoint = _best_address(status, data_dir)
        if not status.endpoint:
            raise CommandFailed(
                f"no cluster named {cluster!r} has a writer; `sixfold clusters` lists the clusters"
            )
        endpoint = status.endpoint
        addresses = {each.id: each.report.sql_address for each in status.instances if each.report.sql_address}
    else:  # this works while the control plane is down
        spec = data_dir.load()
        if not any(pids.find(data_dir, each.id) for each in spec.processes):
            raise CommandFailed("the deployment is not running: start it with `sixfold up`")
        status = _status_after_resume(data_dir, cluster, None, with_readers=with_readers)
        members = spec.instances if cluster == MAIN_VOLUME else spec.instances_of(cluster)
        endpoint, addresses = spec.endpoint_of(cluster), {each.id: each.sql for each in members}
        if not reader:
            _check_listener(data_dir, status, cluster, instance)
        status.engine = spec.engine_of(cluster)
    if reader:
        for each in status.instances:
            if state_of(each.report) is InstanceState.OK and each.report.role == "reader":
                return status, each.report.sql_address
        for each in status.instances:
            if state_of(each.report) is InstanceState.OK and (
                each.report.follows or each.report.HasField("member")
            ):
                return status, each.report.sql_address
        if len(status.instances) > 1:
            raise CommandFailed("no reader is available now: `sixfold status` shows why")
        raise CommandFailed(
            f"no reader is available: add one with `sixfold instances add{cluster_option(cluster)}`"
        )
    if instance is None:
        return status, endpoint
    if instance not in addresses:
        raise CommandFailed(
            f"no instance is named {instance!r} in {cluster}; choose one of {', '.join(addresses)}"
        )
    return status, addresses[instance]


def _check_listener(
    data_dir: DataDirectory, status: ClusterStatus, cluster: str, instance: str | None
) -> None:
    """Raise CommandFailed unless a process of this data directory owns the SQL address.

    The engine's client cannot send a deployment ID, and another deployment may have bound a port that this
    one released.
    """
    spec = data_dir.load()
    if instance is not None:
        owners = [each.id for each in spec.instances if each.id == instance]
    else:
        owners = [each.id for each in spec.instances_of(cluster)]
        is_relayed = status.gateway.at_endpoint or status.HasField("writer_group") or is_secondary(status)
        if is_relayed or status.control_plane == ProcessState.DOWN:
            owners += [each.id for each in spec.of_role("endpoints")]
    if owners and not any(pids.search(data_dir, id) for id in owners):
        address = spec.endpoint_of(cluster) if instance is None else spec.process(instance).sql
        if is_taken(address):
            raise CommandFailed(
                f"{owners[0]} is not running, and another deployment or program is listening on {address}."
                " No statement was sent; see `sixfold status`"
            )


def _best_address(status: ClusterStatus, data_dir: DataDirectory) -> str:
    """Return the writer's address if it serves. Otherwise return an endpoint, which waits for a writer or
    routes to the primary region.
    """
    for each in status.instances:
        if each.id == status.writer and each.report.serves and not each.report.follows:
            return each.report.sql_address
    machine = data_dir.load().machine if data_dir.exists() else None
    is_here = machine and any(
        (it.host, it.state) == (machine.host, MachineState.RUNNING) for it in status.machines
    )
    if machine and is_here and status.endpoint:
        return machine.at(host_and_port(status.endpoint)[1])
    return status.endpoint


def _add_own_machine(status: ClusterStatus, data_dir: DataDirectory) -> None:
    """Complete the status from this machine. Without a control plane, its endpoint still routes to the last
    known writer.
    """
    spec = data_dir.load()
    if not any(each.pid for each in status.processes):
        raise CommandFailed(
            "nothing is running on this machine, and no control plane is responding: start it with"
            " `sixfold up`"
        )
    status.instances.extend(ask_instances(data_dir, status.cluster))
    writers = [each.report.sql_address for each in status.instances if each.report.role == "writer"]
    status.endpoint = next(iter(writers), spec.endpoint if status.cluster == MAIN_VOLUME else "")


def _status_after_resume(
    data_dir: DataDirectory, cluster: str, control: str | None, *, with_readers: bool
) -> ClusterStatus:
    """Return the status, resuming the cluster if it is paused. Raises CommandFailed if it is stopped or has
    no instance.
    """
    status = status_of(data_dir, cluster, control)
    if status.idle:
        raise CommandFailed(status.trouble)
    if not is_paused_or_resuming(status, with_readers=with_readers):
        return status
    with connect(data_dir.path, control) as client:
        return resume_and_wait(client, cluster, "`sixfold sql`", with_readers=with_readers)


def is_taken(address: str) -> bool:
    with socket.socket(socket.AF_INET6 if address.count(":") > 1 else socket.AF_INET) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(host_and_port(address))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return True
            raise CommandFailed(f"cannot listen on {address}: {error.strerror}") from error
    return False
