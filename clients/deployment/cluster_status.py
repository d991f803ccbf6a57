"""Fetches a cluster's status from the control plane or, if that is down, from pid files and the instances."""

from typing import Final

from clients.deployment.access import connect
from clients.deployment.names import suggestion
from clients.rolling_upgrade import mark_safe_to_stop
from cluster.deployment_spec import ProcessSpec
from cluster.errors import CommandFailed
from cluster.processes import DesiredState
from cluster.states import ProcessState
from proto import status_pb2 as pb
from proto.instance_pb2 import ImportStatus
from proto.status_pb2 import ClusterStatus
from runtime import pids
from runtime.conflict_files import ConflictFiles
from runtime.data_directory import DataDirectory
from volume.errors import NotAllowed, NotTrusted, VolumeError
from volume.ids import MAIN_VOLUME

INSTANCE_S_MAX: Final = 2.0


def status_of(
    data_dir: DataDirectory, cluster: str = MAIN_VOLUME, address: str | None = None, *, brief: bool = True
) -> pb.ClusterStatus:
    """Return the status, from pid files and the instances if the control plane is down. `address` is
    --control, and `brief` is as in StatusRequest.
    """
    if address is not None:
        with connect(data_dir.path, address) as control:
            if (status := control.status(cluster, brief=brief)).is_partial:
                raise CommandFailed(
                    f"a clone token may not use this command: see `sixfold clusters show {cluster}`"
                )
            return mark_safe_to_stop(status)
    spec = data_dir.load()
    foreign_hosts = ConflictFiles(data_dir).foreign_hosts() if spec.machine else []
    if spec.machine or _is_running(data_dir, spec.control):
        try:
            with connect(data_dir.path) as control:
                return mark_safe_to_stop(control.status(cluster, brief=brief))
        except (NotTrusted, NotAllowed):
            if not foreign_hosts:
                raise
        except VolumeError:
            pass
    if not spec.machine and cluster != MAIN_VOLUME and not spec.instances_of(cluster):
        known = {MAIN_VOLUME, *(each.cluster for each in spec.instances)}
        raise CommandFailed(
            f"the control plane is not responding, and no cluster with instances is named {cluster!r}"
            + suggestion(cluster, known)
        )
    alive = pids.search_all(data_dir, [process.id for process in spec.processes])
    processes = [_process_status(process, alive.get(process.id)) for process in spec.processes]
    status = pb.ClusterStatus(cluster=cluster, processes=processes, control_plane=ProcessState.DOWN)
    status.foreign_hosts.extend(foreign_hosts)
    status.copies = spec.copies
    status.engine = spec.engine_of(cluster)
    status.encrypted = data_dir.is_encrypted or any(each.encrypted for each in spec.instances_of(cluster))
    writers = [each for each in ask_instances(data_dir, cluster) if each.report.role == "writer"]
    if spec.group_addresses and cluster == MAIN_VOLUME:
        status.writer_group.members.extend(spec.group_addresses)
        status.writer_group.writing.extend(each.id for each in writers if each.report.serves)
    elif writer := next(iter(writers), None):
        status.writer, status.epoch, status.vdl = writer.id, writer.report.epoch, writer.report.vdl
    return status


def ask_instances(data_dir: DataDirectory, cluster: str) -> list[pb.Instance]:
    """The names and reports of the instances that run, without the control plane."""
    spec = data_dir.load()
    with connect(data_dir.path) as client:
        return [
            pb.Instance(id=each.id, report=client.instance_status(each.address, INSTANCE_S_MAX))
            for each in spec.instances_of(cluster)
            if _is_running(data_dir, each)
        ]


def _is_running(data_dir: DataDirectory, process: ProcessSpec) -> bool:
    alive = pids.search(data_dir, process.id)
    return alive is not None and not alive.paused


def _process_status(process: ProcessSpec, alive: pids.LiveProcess | None) -> pb.Process:
    row = pb.Process(
        id=process.id, role=process.role, az=process.az, address=process.address, wanted=process.wanted
    )
    if alive is None:
        row.state = ProcessState.KILLED if process.wanted is DesiredState.KILLED else ProcessState.STOPPED
    else:
        row.pid, row.state = alive.pid, ProcessState.PAUSED if alive.paused else ProcessState.RUNNING
    return row


def import_report(status: ClusterStatus) -> ImportStatus | None:
    """Return the writer's report on the cluster's import, if it has one."""
    reports = (each.report for each in status.instances if each.id == status.writer)
    return next((each.importing for each in reports if each.HasField("importing")), None)
