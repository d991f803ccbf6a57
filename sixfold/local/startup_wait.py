"""The wait of `sixfold up`: until this machine's processes are ready, and the writer accepts connections."""

import time
from typing import Final

from clients.deployment.access import connect
from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import (
    CRASHES_MAX,
    StartDeadline,
    did_not_start,
    is_secondary,
    problem_of,
    readiness_problem,
    status_or_none,
    wait_for_other_clusters,
)
from clients.deployment.sql_target import is_taken
from clients.reporting import command
from cluster.deployment_spec import DeploymentSpec, Stage
from cluster.errors import CommandFailed
from cluster.processes import DesiredState
from cluster.states import MachineState, RestorePhase
from proto import status_pb2 as pb
from proto.clusters_pb2 import AddReaderRequest
from runtime import pids
from runtime.data_directory import DataDirectory
from sixfold.display.output import console
from sixfold.engines import CLIENTS
from sixfold.local.machine_up import check_machine
from sixfold.local.settings import Settings
from volume.ids import MAIN_VOLUME
from volume.segment_state import SegmentState

READY_S_MAX: Final = 180.0
ALONE_S_MAX: Final = 20.0
"""How long `up` waits while other machines are missing. After a power failure they start in any order."""

_SQL_CONNECT_S: Final = 2


def wait_for_startup(folder: DataDirectory, process: pids.Child | None, readers: int = 0) -> str:
    """Wait for the startup, and add the `readers` that are missing. `process` is the first one, if it was just started.

    Raises CommandFailed if a process does not start. A machine that other machines may depend on keeps running
    instead, and the result tells the user what is missing.
    """
    machine = folder.load().machine
    member = machine.name if machine and machine.stage is not Stage.FOUNDING else ""
    deadline, deadline_alone = StartDeadline(READY_S_MAX), time.monotonic() + ALONE_S_MAX
    with connect(folder.path) as client, console.status("starting") as spinner:
        while True:
            _check_alive(folder, process)
            status = status_or_none(client)
            if not (missing := _missing(folder, status, may_fail=not member)):
                if status is not None and _add_readers(client, status, readers):
                    continue
                if machine or process is not None:
                    spinner.update("waiting for the other clusters")
                    wait_for_other_clusters(folder, client)
                return ""
            if machine and status is not None and (broken := _crash_looping(status, machine.name)):
                return (
                    f"{did_not_start(folder, broken.id, broken.last_exit)}. The other processes keep running."
                )
            if status is not None and (failure := _failure_of_only_copy(status)):
                return failure
            spinner.update(waiting := f"waiting for {', '.join(missing.values())}")
            deadline.watch(status.instances if status else ())
            is_alone = member and (
                status is None or any(each.state == MachineState.SILENT for each in status.machines)
            )
            if time.monotonic() > deadline_alone if is_alone else deadline.has_passed:
                if not member:
                    raise did_not_start(
                        folder, next(iter(missing)), f"still {waiting} after {READY_S_MAX:.0f} s"
                    )
                return (
                    f"{member} is not ready: it is still {waiting}. Startup continues in the background;"
                    f" `{command('status', dir=folder.path)}` shows the progress."
                )
            client.wait_for_change()


def wait_for_control_plane(folder: DataDirectory, process: pids.Child | None) -> str:
    """Like `wait_for_startup`, but only until the control plane responds."""
    give_up_at = time.monotonic() + READY_S_MAX
    with connect(folder.path) as client:
        while status_or_none(client) is None:
            _check_alive(folder, process)
            if time.monotonic() >= give_up_at:
                raise did_not_start(folder, folder.load().first_process, "it is not responding")
            client.wait_for_change()
    return ""


def has_crash_loop(folder: DataDirectory) -> bool:
    """Return whether a process of this machine, one of several, is in a crash loop."""
    machine = folder.load().machine
    with connect(folder.path) as client:
        status = status_or_none(client)
    return machine is not None and status is not None and _crash_looping(status, machine.name) is not None


def _check_alive(folder: DataDirectory, process: pids.Child | None) -> None:
    if process is not None and process.poll() is not None:
        check_machine(spec := folder.load(), Settings())  # the machine may have learned that it was removed
        raise did_not_start(folder, spec.first_process, f"exited with status {process.returncode}")


def _missing(folder: DataDirectory, status: pb.ClusterStatus | None, *, may_fail: bool) -> dict[str, str]:
    """Describe what is not ready, by the process whose log may explain it.

    With `may_fail`, raises CommandFailed if a process is in a crash loop.
    """
    spec = folder.load()
    if status is None or (spec.machine and not status.machines):
        return {"control": "a reachable control plane"}
    CLIENTS[spec.engine].preload()  # this slow import overlaps the start of the other processes
    if spec.machine:
        is_heard = any(
            each.name == spec.machine.name and each.state != MachineState.SILENT for each in status.machines
        )
        is_assigned = any(each.address for each in spec.of_role("endpoints"))
        if spec.machine.stage is Stage.FOUNDING or not (is_heard and is_assigned):
            return {"control": "its first assignment"}
    elif spec.awaits_restore:
        _check_restored(folder, status)
    missing = {}
    for each in _needed(status, spec.machine.name if spec.machine else ""):
        if problem := problem_of(folder, each, status) if may_fail else readiness_problem(each, status):
            missing[each.id] = f"{each.id.partition('@')[0]} ({problem})"
    if missing or status.idle or is_secondary(status):  # a secondary's primary may be unreachable
        return missing
    return _missing_writer(spec, status)


def _missing_writer(spec: DeploymentSpec, status: pb.ClusterStatus) -> dict[str, str]:
    if status.capacity.HasField("pause_after_s"):  # a connection would resume the cluster
        return {} if is_taken(spec.endpoint) else {"endpoints": f"a gateway at {spec.endpoint}"}
    if CLIENTS[spec.engine].answers(spec.endpoint, _SQL_CONNECT_S):
        return {}
    return {status.writer or "control": f"a writer at {spec.endpoint}"}


def _check_restored(folder: DataDirectory, status: pb.ClusterStatus) -> None:
    if not status.HasField("volume") and status.restore.state != RestorePhase.PREPARING:
        why = status.restore.problem or "it was interrupted"
        raise CommandFailed(
            f"{folder.path} has no cluster, because its restore did not finish: {why}. Repeat `sixfold"
            " restore --from`, or delete the directory"
        )


def _needed(status: pb.ClusterStatus, machine: str) -> list[pb.Process]:
    """Return the processes to wait for. The database works without api and etcd, whose crashes `warnings` reports."""
    started = (it for it in status.processes if it.machine == machine and it.wanted != DesiredState.STOPPED)
    return [each for each in started if each.role not in ("api", "etcd") or not each.crashes]


def _crash_looping(status: pb.ClusterStatus, machine: str) -> pb.Process | None:
    failing = (each for each in _needed(status, machine) if readiness_problem(each, status))
    return next((each for each in failing if each.crashes >= CRASHES_MAX), None)


def _failure_of_only_copy(status: pb.ClusterStatus) -> str:
    """Other clusters may be intact, so the deployment keeps running."""
    for each in status.segments if status.copies == 1 else ():
        if each.state.startswith(SegmentState.FAILED):
            return (
                f"{MAIN_VOLUME} cannot start: the only copy of pg{each.group} has {each.state}. Restore a backup, or"
                " create a new deployment. The other processes keep running."
            )
    return ""


def _add_readers(client: ControlClient, status: pb.ClusterStatus, readers: int) -> bool:
    """Add the missing readers. Return False if none were missing."""
    missing = readers + 1 - len(status.instances) if readers else 0
    for _ in range(missing):
        client.change(AddReaderRequest(cluster=MAIN_VOLUME))
    return missing > 0
