"""`sixfold status`: queries the control plane or, if that is down, reads pid files and queries
the instances.
"""

import json
import math
from datetime import datetime
from typing import Annotated, Any, Final

import typer
from rich.text import Text

from clients.as_json import json_object
from cluster.engine import engine_called
from cluster.processes import DesiredState
from launcher import pids
from launcher.conflict_files import ConflictFiles
from launcher.data_directory import DataDirectory, ProcessSpec
from proto import status_pb2 as pb
from proto.archive_pb2 import BackupStatus
from sixfold.control_client import ControlClient
from sixfold.display.machine_status import machines_table, metadata_line
from sixfold.display.output import console, counted, size_text
from sixfold.display.pause_status import pause_lines
from sixfold.display.region_status import regions_table
from sixfold.display.status_tables import changes_table, instances_table, processes_table, segments_table
from sixfold.display.status_warnings import warnings
from sixfold.multi_writer import members_table, who_writes
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, control_address
from volume.errors import NotAllowed, NotTrusted, VolumeError
from volume.ids import MAIN_VOLUME

INSTANCE_S_MAX: Final = 2.0


def status(
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
    control: Control = None,
) -> None:
    """Show the health of a cluster: its machines, processes, instances, segments and backup."""
    found = status_of(DataDirectory(dir), cluster, control)
    if as_json:
        typer.echo(json.dumps(status_object(found)))
    else:
        draw(found)


def status_object(found: pb.ClusterStatus) -> dict[str, Any]:
    """What `--json` prints. Fields that only the control plane knows are left out while it is down."""
    shown = json_object(found)
    if found.control_plane == "down":
        del shown["volume"], shown["endpoint"], shown["restore"], shown["backup"]
        for process in shown["processes"]:
            del process["crashes"], process["last_exit"]
    return shown


def status_of(
    folder: DataDirectory, cluster: str = MAIN_VOLUME, address: str | None = None
) -> pb.ClusterStatus:
    """Return the status, from pid files and the instances if the control plane is down. `address` is
    --control.
    """
    if address is not None:
        with ControlClient(control_address(folder.path, address)) as control:
            return control.status(cluster)
    spec = folder.load()
    foreign_hosts = ConflictFiles(folder).foreign_hosts() if spec.machine else []
    if spec.machine or _runs(folder, spec.control):
        try:
            with ControlClient(control_address(folder.path)) as control:
                return control.status(cluster)
        except (NotTrusted, NotAllowed):
            if not foreign_hosts:
                raise
        except VolumeError:
            pass
    alive = pids.search_all(folder, [process.id for process in spec.processes])
    processes = [_process(process, alive.get(process.id)) for process in spec.processes]
    found = pb.ClusterStatus(cluster=cluster, processes=processes, control_plane="down")
    found.foreign_hosts.extend(foreign_hosts)
    found.engine, found.encrypted = spec.engine_of(cluster), folder.is_encrypted
    writers = [each for each in ask_instances(folder, cluster) if each.report.role == "writer"]
    if spec.is_group and cluster == MAIN_VOLUME:
        found.writer_group.members.extend(spec.group_addresses)
        found.writer_group.writing.extend(each.id for each in writers if each.report.serves)
    elif writer := next(iter(writers), None):
        found.writer, found.epoch, found.vdl = writer.id, writer.report.epoch, writer.report.vdl
    return found


def ask_instances(folder: DataDirectory, cluster: str) -> list[pb.Instance]:
    """The names and reports of the instances that run, without the control plane."""
    spec = folder.load()
    with ControlClient(control_address(folder.path)) as client:
        return [
            pb.Instance(id=each.id, report=client.instance_status(each.address, INSTANCE_S_MAX))
            for each in spec.instances_of(cluster)
            if _runs(folder, each)
        ]


def _runs(folder: DataDirectory, process: ProcessSpec) -> bool:
    alive = pids.search(folder, process.id)
    return alive is not None and not alive.paused


def _process(process: ProcessSpec, alive: pids.LiveProcess | None) -> pb.Process:
    row = pb.Process(
        id=process.id, role=process.role, az=process.az, address=process.address, wanted=process.wanted
    )
    if alive is None:
        row.state = "killed" if process.wanted is DesiredState.KILLED else "stopped"
    else:
        row.pid, row.state = alive.pid, "paused" if alive.paused else "running"
    return row


def draw(found: pb.ClusterStatus) -> None:
    parts = [
        f"cluster [bold]{found.cluster}[/]",
        engine_called(found.engine).label,
        who_writes(found),
    ]
    parts += [f"epoch {found.epoch}", f"vdl {found.vdl}"] if found.HasField("epoch") else []
    parts += [_encrypted(found.master_key)] if found.encrypted else []
    console.print("   ".join(parts))
    if not any(process.pid for process in found.processes):
        console.print("The deployment is not running. Start it with `sixfold up`.")
    elif found.control_plane == "down":
        console.print("The control plane is down. This status comes from pid files and the instances.")
    if found.HasField("volume"):
        console.out(size_of(found.volume))
        console.print(backup_line(found.backup), soft_wrap=True)
    for line in pause_lines(found):
        console.out(line)
    for warning in warnings(found):
        console.print(warning, soft_wrap=True)
    if found.machines:
        console.print(machines_table(found.machines))
        console.out(metadata_line(found.metadata))
    console.print(processes_table(found.processes, found.nodes))
    if found.instances and found.HasField("writer_group"):
        console.print(members_table(found.instances))
    elif found.instances:
        console.print(instances_table(found.instances, engine_called(found.engine)))
    if found.HasField("regions"):
        console.print(regions_table(found.regions))
    if found.segments:
        console.print(segments_table(found.segments))
    if found.changes:
        console.print(changes_table(found.changes))


def size_of(volume: pb.VolumeSize) -> str:
    disks = f"{size_text(volume.disk_bytes)} on disk"
    if volume.HasField("history_bytes"):
        disks += f" ({size_text(volume.live_bytes)} live, {size_text(volume.history_bytes)} history)"
    if not volume.used_bytes:
        return disks
    return f"{size_text(volume.used_bytes)} used   high-water mark {size_text(volume.used_up_to)}   {disks}"


def _encrypted(master_id: str) -> str:
    return f"encrypted (master key {master_id})" if master_id else "encrypted"


def backup_line(backup: BackupStatus) -> Text:
    if not backup.url:
        return Text(
            "No backup is configured. Replication does not replace one: run `sixfold backup URL`.",
            style="yellow",
        )
    parts = [f"backup {backup.url}", *([_encrypted(backup.master_key)] if backup.master_key else [])]
    if backup.restorable:
        gaps = f", with {counted(backup.gaps, 'gap')}" if backup.gaps else ""
        parts.append(f"restorable from {datetime.fromtimestamp(math.ceil(backup.earliest_s))}{gaps}")
    else:
        parts.append("not restorable yet" if backup.HasField("restorable") else "status not known yet")
    if backup.HasField("behind_s"):
        parts.append(f"at most {math.ceil(backup.behind_s)} s behind")
    if backup.copy_bytes_total:
        done = f"{size_text(backup.copy_bytes_done)} of {size_text(backup.copy_bytes_total)}"
        parts.append(f"{'next base' if backup.restorable else 'first copy'}: {done}")
    if backup.restorable:
        parts.append(size_text(backup.size_bytes))
    line = Text("   ".join(parts), style="" if backup.restorable else "yellow")
    return line.append(f"\nThe backup is stalled: {backup.held_by}", style="red") if backup.held_by else line
