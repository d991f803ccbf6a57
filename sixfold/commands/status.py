"""`sixfold status`: prints the health of a cluster, as tables or as JSON."""

import json
from typing import Annotated, Any

import typer

from clients.as_json import json_object
from cluster.engine import parse_engine_name
from launcher.data_directory import DataDirectory
from proto import status_pb2 as pb
from sixfold.cluster_status import status_of
from sixfold.display.backup_status import backup_line, encryption_label
from sixfold.display.capacity_status import pause_lines
from sixfold.display.machine_status import machines_table, metadata_line
from sixfold.display.output import console, print_lines, size_text
from sixfold.display.region_status import regions_table
from sixfold.display.status_tables import changes_table, instances_table, processes_table, segments_table
from sixfold.display.status_warnings import warnings
from sixfold.multi_writer import members_table, writer_summary
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir
from volume.ids import MAIN_VOLUME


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
        print_status(found)


def status_object(status: pb.ClusterStatus) -> dict[str, Any]:
    """What `--json` prints. Fields that only the control plane knows are left out while it is down."""
    shown = json_object(status)
    if status.control_plane == "down":
        del shown["volume"], shown["endpoint"], shown["restore"], shown["backup"], shown["allowed_networks"]
        for process in shown["processes"]:
            del process["crashes"], process["last_exit"]
    return shown


def print_status(status: pb.ClusterStatus) -> None:
    parts = [
        f"cluster [bold]{status.cluster}[/]",
        parse_engine_name(status.engine).label,
        writer_summary(status),
    ]
    parts += [f"epoch {status.epoch}", f"vdl {status.vdl}"] if status.HasField("epoch") else []
    parts += [encryption_label(status.master_key)] if status.encrypted else []
    console.print("   ".join(parts))
    if not any(process.pid for process in status.processes):
        console.print("The deployment is not running. Start it with `sixfold up`.")
    elif status.control_plane == "down":
        console.print("The control plane is down. This status comes from pid files and the instances.")
    if status.HasField("volume"):
        console.out(volume_size_line(status.volume))
        console.print(backup_line(status.backup), soft_wrap=True)
    if status.allowed_networks:
        console.out(f"The endpoints admit clients from {', '.join(status.allowed_networks)}.")
    print_lines(pause_lines(status))
    for warning in warnings(status):
        console.print(warning, soft_wrap=True)
    if status.machines:
        console.print(machines_table(status.machines))
        console.out(metadata_line(status.metadata))
    console.print(processes_table(status.processes, status.nodes))
    if status.instances and status.HasField("writer_group"):
        console.print(members_table(status.instances))
    elif status.instances:
        console.print(instances_table(status.instances, parse_engine_name(status.engine)))
    if status.HasField("regions"):
        console.print(regions_table(status.regions))
    if status.segments:
        console.print(segments_table(status.segments))
    if status.changes:
        console.print(changes_table(status.changes))


def volume_size_line(volume: pb.VolumeSize) -> str:
    disks = f"{size_text(volume.disk_bytes)} on disk"
    if volume.HasField("history_bytes"):
        disks += f" ({size_text(volume.live_bytes)} live, {size_text(volume.history_bytes)} history)"
    if not volume.used_bytes:
        return disks
    return f"{size_text(volume.used_bytes)} used   high-water mark {size_text(volume.used_up_to)}   {disks}"
