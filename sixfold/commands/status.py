"""`sixfold status`: prints the health of a cluster, as tables or as JSON."""

import json
from typing import Annotated, Any

import typer

from clients.as_json import json_object
from cluster.engine import engine_called
from launcher.data_directory import DataDirectory
from proto import status_pb2 as pb
from sixfold.cluster_status import status_of
from sixfold.display.backup_status import backup_line, encryption_label
from sixfold.display.machine_status import machines_table, metadata_line
from sixfold.display.output import console, size_text
from sixfold.display.pause_status import pause_lines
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


def status_object(found: pb.ClusterStatus) -> dict[str, Any]:
    """What `--json` prints. Fields that only the control plane knows are left out while it is down."""
    shown = json_object(found)
    if found.control_plane == "down":
        del shown["volume"], shown["endpoint"], shown["restore"], shown["backup"]
        for process in shown["processes"]:
            del process["crashes"], process["last_exit"]
    return shown


def print_status(found: pb.ClusterStatus) -> None:
    parts = [
        f"cluster [bold]{found.cluster}[/]",
        engine_called(found.engine).label,
        writer_summary(found),
    ]
    parts += [f"epoch {found.epoch}", f"vdl {found.vdl}"] if found.HasField("epoch") else []
    parts += [encryption_label(found.master_key)] if found.encrypted else []
    console.print("   ".join(parts))
    if not any(process.pid for process in found.processes):
        console.print("The deployment is not running. Start it with `sixfold up`.")
    elif found.control_plane == "down":
        console.print("The control plane is down. This status comes from pid files and the instances.")
    if found.HasField("volume"):
        console.out(volume_size_line(found.volume))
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


def volume_size_line(volume: pb.VolumeSize) -> str:
    disks = f"{size_text(volume.disk_bytes)} on disk"
    if volume.HasField("history_bytes"):
        disks += f" ({size_text(volume.live_bytes)} live, {size_text(volume.history_bytes)} history)"
    if not volume.used_bytes:
        return disks
    return f"{size_text(volume.used_bytes)} used   high-water mark {size_text(volume.used_up_to)}   {disks}"
