"""Crashes the instance that has a role in a cluster, as `faults kill writer` and `faults kill reader` do."""

from contextlib import suppress
from typing import Final

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import POLL_S, READY_S_MAX, SILENCE_S_MAX, wait_for_writer, wait_until_ready
from cluster.errors import CommandFailed
from proto.faults_pb2 import CrashInstanceReply, CrashInstanceRequest
from proto.status_pb2 import ClusterStatus
from runtime.loops import poll_until_blocking
from sixfold.display.output import console, json_result
from sixfold.options import Deployment
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

ROLES: Final = ("writer", "reader")


def is_role(target: str, cluster: str, deployment: Deployment) -> bool:
    """An instance may have the name of a role. It is meant unless the command names another cluster."""
    if target not in ROLES:
        return False
    with suppress(VolumeError), deployment.connect() as client:
        owners = [each.name for each in client.describe() for it in each.instance if it.name == target]
        return not (owners and cluster in (*owners, MAIN_VOLUME))
    return True


def crash(role: str, cluster: str, deployment: Deployment, *, wait: bool, as_json: bool) -> None:
    """The instance restarts by itself, because its role could no longer name it for `faults restart`."""
    with json_result(as_json, cluster=cluster, state="killed") as result, deployment.connect() as client:
        status = client.status(cluster)
        id = _instance_with(role, status)
        fails_over = id == status.writer
        term = client.writers(cluster)[0].term if fails_over else 0
        client.ask(CrashInstanceRequest(instance=id), CrashInstanceReply)
        _wait_for_exit(client, status, id)
        result["processes"] = [id]
        console.out(f"Killed {id}, a {role} of {cluster}. It restarts by itself.")
        if wait and fails_over:
            writer = (
                id if _keeps_term(client, status, id, term) else wait_for_writer(client, term + 1, cluster)
            )
            result["writer"] = writer
            console.out(f"{writer} is the writer now.")
        elif wait:
            wait_until_ready(deployment.data_dir, id, client, cluster)
            console.out(f"{id} is running again.")


def _instance_with(role: str, status: ClusterStatus) -> str:
    for each in status.instances:
        if each.report.role == role and (each.report.serves or each.report.stands_by):
            return each.id
    raise CommandFailed(f"{status.cluster} has no running {role}; `sixfold instances` lists its instances")


def _pid_in(status: ClusterStatus, id: str) -> int:
    return next((each.pid for each in status.processes if each.id == id), 0)


def _keeps_term(client: ControlClient, before: ClusterStatus, id: str, term: int) -> bool:
    """Return whether the writer serves again without a failover, as it may while no reader can take over."""

    def has_failed_over() -> bool:
        return client.writers(before.cluster)[0].term > term

    def is_back() -> bool:
        status = client.status(before.cluster)
        reports = (each.report for each in status.instances if each.id == id)
        is_new = _pid_in(status, id) not in (0, _pid_in(before, id))
        return is_new and any(each.role == "writer" and each.serves for each in reports)

    is_decided = poll_until_blocking(lambda: has_failed_over() or is_back(), POLL_S, READY_S_MAX)
    return is_decided and not has_failed_over()


def _wait_for_exit(client: ControlClient, before: ClusterStatus, id: str) -> None:
    pid = _pid_in(before, id)  # that of a process which the user has started is unknown
    if pid and not poll_until_blocking(
        lambda: _pid_in(client.status(before.cluster), id) != pid, POLL_S / 5, SILENCE_S_MAX
    ):
        raise CommandFailed(f"{id} has not exited: see `sixfold status`")
