"""A cluster's status as `status` and `top` show it."""

from typing import Any

from rich.console import Group
from rich.text import Text

from clients.as_json import json_object
from cluster.engine import parse_engine_name
from cluster.states import ProcessState
from proto import status_pb2 as pb
from sixfold.display.backup_status import backup_line, encryption_label
from sixfold.display.capacity_status import pause_lines
from sixfold.display.machine_status import machines_table, metadata_line
from sixfold.display.output import console, print_lines, size_text
from sixfold.display.region_status import regions_table
from sixfold.display.status_tables import changes_table, instances_table, processes_table, segments_table
from sixfold.display.status_warnings import warnings
from sixfold.multi_writer import members_table, writer_summary


def status_object(status: pb.ClusterStatus) -> dict[str, Any]:
    """What `--json` prints. Fields that only the control plane knows are left out while it is down."""
    shown = json_object(status)
    if status.control_plane == ProcessState.DOWN:
        del shown["volume"], shown["endpoint"], shown["restore"], shown["backup"], shown["allowed_networks"]
        del shown["degraded_groups"]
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
    elif status.control_plane == ProcessState.DOWN:
        console.print("The control plane is down. This status comes from pid files and the instances.")
    if status.HasField("volume"):
        console.out(volume_size_line(status.volume))
        console.print(backup_line(status.backup, status.cluster), soft_wrap=True)
    if status.allowed_networks:
        console.out(f"The endpoints admit clients from {', '.join(status.allowed_networks)}.")
    if status.generated_key_file:
        console.out(
            f"The master key of the encrypted clusters is {status.generated_key_file}. Keep a copy in a safe"
            " place: without it, the deployment does not start, and their data and backups cannot be read."
        )
    print_lines(pause_lines(status))
    for warning in warnings(status):
        console.print(warning, soft_wrap=True)
    if status.machines:
        console.print(machines_table(status.machines))
        console.out(metadata_line(status.metadata))
    console.print(processes_table(status.processes, status.nodes))
    if status.instances:
        print_instances(status)
    if status.HasField("regions"):
        console.print(regions_table(status.regions))
    if status.segments:
        console.print(segments_table(status.segments, status.volume.groups))
    if status.changes:
        console.print(changes_table(status.changes))


def volume_size_line(volume: pb.VolumeSize) -> str:
    disks = f"{size_text(volume.disk_bytes)} on disk"
    if volume.HasField("history_bytes"):
        disks += f" ({size_text(volume.live_bytes)} live, {size_text(volume.history_bytes)} history)"
    if not volume.used_bytes:
        return disks
    return f"{size_text(volume.used_bytes)} used   high-water mark {size_text(volume.used_up_to)}   {disks}"


def print_instances(status: pb.ClusterStatus) -> None:
    if status.HasField("writer_group"):
        console.print(members_table(status.instances))
    else:
        console.print(instances_table(status.instances, parse_engine_name(status.engine)))


def live_view(status: pb.ClusterStatus, changes_per_s: float) -> Group:
    parts = [writer_summary(status), f"{changes_per_s:.0f} page changes/s"]
    for az in sorted({process.az for process in status.processes if process.az}):
        runs = [process.state == ProcessState.RUNNING for process in status.processes if process.az == az]
        parts.append(f"{az} {sum(runs)}/{len(runs)}")
    free = [node.free_bytes for node in status.nodes if node.HasField("free_bytes")]
    if free:
        parts.append(f"{size_text(min(free))} free on the fullest disk")
    tables = (
        *([machines_table(status.machines)] if status.machines else []),
        processes_table(status.processes, status.nodes),
        instances_table(status.instances, parse_engine_name(status.engine)),
    )
    return Group(Text("   ".join(parts)), *warnings(status), *tables)
