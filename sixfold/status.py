"""`sixfold status`: asks the control plane or, if that is down, looks at pid files and asks the instances."""

import json
import math
import shlex
from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Any, Final

import typer
from rich import box
from rich.table import Table
from rich.text import Text

from clients.as_json import json_object
from control_plane.decisions.model import InstanceReport
from launcher import pids
from launcher.local_cluster import ClusterFolder, ProcessSpec
from launcher.plan import Wanted
from proto import status_pb2 as pb
from proto.archive_pb2 import BackupStatus
from sixfold.capacity_status import capacity_notes
from sixfold.control_client import ControlClient
from sixfold.machine_status import machine_notes, machines_table, metadata_line
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, control_address
from sixfold.output import console, counted
from sixfold.pause_status import pause_lines
from sixfold.region_status import region_notes, regions_table
from sixfold.writers import members_table, who_writes
from volume.database import EngineName, engine_called
from volume.errors import NotAllowed, NotTrusted, VolumeError
from volume.ids import MAIN_VOLUME
from volume.quorum import COPIES
from volume.segment_state import SegmentState

INSTANCE_S_MAX: Final = 2.0
GROUPS_SHOWN_MAX: Final = 20
CHANGES_SHOWN_MAX: Final = 20
INDEXES_SHOWN_MAX: Final = 20
SLOTS: Final = "abcdef"

COLOURS: Final = {
    **dict.fromkeys(("running", "ok"), "green"),
    **dict.fromkeys(("starting", "paused", "slow"), "yellow"),
    **dict.fromkeys(("stopped", "unknown", "drained"), "dim"),
    "draining": "cyan",
}
"""Of the states of processes and nodes. All other states are red."""


def status(
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
    control: Control = None,
) -> None:
    """Show machines, processes, zones, segments, epoch and VDL."""
    found = status_of(ClusterFolder(dir), cluster, control)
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
    folder: ClusterFolder, cluster: str = MAIN_VOLUME, address: str | None = None
) -> pb.ClusterStatus:
    """If `control_plane` is "down", the status comes from pid files and from the instances. `address`: --control."""
    if address is not None:
        with ControlClient(control_address(folder.path, address)) as control:
            return control.status(cluster)
    spec = folder.load()
    if spec.machine or _runs(folder, spec.control):
        try:
            with ControlClient(control_address(folder.path)) as control:
                return control.status(cluster)
        except (NotTrusted, NotAllowed):
            raise
        except VolumeError:
            pass
    alive = pids.search_all(folder, [process.id for process in spec.processes])
    processes = [_process(process, alive.get(process.id)) for process in spec.processes]
    found = pb.ClusterStatus(cluster=cluster, processes=processes, control_plane="down")
    found.engine, found.encrypted = spec.engine_of(cluster), folder.is_encrypted
    writers = [each for each in ask_instances(folder, cluster) if each.report.role == "writer"]
    if spec.is_group and cluster == MAIN_VOLUME:
        found.writer_group.members.extend(spec.group_addresses)
        found.writer_group.writing.extend(each.id for each in writers if each.report.serves)
    elif writer := next(iter(writers), None):
        found.writer, found.epoch, found.vdl = writer.id, writer.report.epoch, writer.report.vdl
    return found


def ask_instances(folder: ClusterFolder, cluster: str) -> list[pb.Instance]:
    """The names and reports of the instances that run, without the control plane."""
    spec = folder.load()
    with ControlClient(control_address(folder.path)) as client:
        return [
            pb.Instance(id=each.id, report=client.instance_status(each.address, INSTANCE_S_MAX))
            for each in spec.instances_of(cluster)
            if _runs(folder, each)
        ]


def _runs(folder: ClusterFolder, process: ProcessSpec) -> bool:
    alive = pids.search(folder, process.id)
    return alive is not None and not alive.paused


def _process(process: ProcessSpec, alive: pids.Alive | None) -> pb.Process:
    row = pb.Process(
        id=process.id, role=process.role, az=process.az, address=process.address, wanted=process.wanted
    )
    if alive is None:
        row.state = "killed" if process.wanted is Wanted.KILLED else "stopped"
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
        console.print("nothing runs: `sixfold up` starts it")
    elif found.control_plane == "down":
        console.print("the control plane is down: this comes from pid files and the instances")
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
        console.print(_segments(found.segments))
    if found.changes:
        console.print(_changes(found.changes))


def size_of(volume: pb.VolumeSize) -> str:
    disks = f"{size_text(volume.disk_bytes)} on disks"
    if not volume.used_bytes:
        return disks
    return f"{size_text(volume.used_bytes)} used   high-water mark {size_text(volume.used_up_to)}   {disks}"


def _encrypted(master_id: str) -> str:
    return f"encrypted (master key {master_id})" if master_id else "encrypted"


def backup_line(backup: BackupStatus) -> Text:
    if not backup.url:
        return Text("no backup, and six copies are none: `sixfold backup URL` begins one", style="yellow")
    parts = [f"backup {backup.url}", *([_encrypted(backup.master_key)] if backup.master_key else [])]
    if backup.restorable:
        gaps = f", with {counted(backup.gaps, 'gap')}" if backup.gaps else ""
        parts.append(f"restorable from {datetime.fromtimestamp(math.ceil(backup.earliest_s))}{gaps}")
    else:
        parts.append("not restorable yet" if backup.HasField("restorable") else "not read yet")
    if backup.HasField("behind_s"):
        parts.append(f"at most {math.ceil(backup.behind_s)} s behind")
    if backup.copy_bytes_total:
        done = f"{size_text(backup.copy_bytes_done)} of {size_text(backup.copy_bytes_total)}"
        parts.append(f"{'next base' if backup.restorable else 'first copy'}: {done}")
    if backup.restorable:
        parts.append(size_text(backup.size_bytes))
    line = Text("   ".join(parts), style="" if backup.restorable else "yellow")
    return line.append(f"\nthe backup is held up: {backup.held_by}", style="red") if backup.held_by else line


def warnings(found: pb.ClusterStatus) -> list[Text]:
    lines = [found.trouble] if found.trouble else []
    lines += offer_of_restore(found)
    lines += [without_read_quorum(group) for group in found.without_read_quorum]
    lines += [f"{each.id}: {each.failure}" for each in found.instances if each.failure]
    texts = [Text(line, style="red") for line in lines]
    for process in found.processes:
        if process.role == "etcd" and process.state == "crashed":
            line = f"etcd does not start on {process.machine}: etcd/log/etcd.stderr in its folder says why."
            texts.append(Text(line, style="yellow"))
        if process.role == "api" and process.state == "crashed":
            line = (
                f"The API and the console are off: api/log/api.stderr says why. If another program uses {process.address},"
                " choose an address with `sixfold down` and `sixfold up --api PORT`."
            )
            texts.append(Text(line, style="yellow"))
    if found.accepts_plain:
        line = (
            "Whoever reaches this cluster's ports can read and change all data: give each process a certificate"
            " (`sixfold certificate`), then run `sixfold secure`."
        )
        texts.append(Text(line, style="yellow"))
    texts += capacity_notes(found.instances)
    texts += machine_notes(found.machines)
    texts += region_notes(found.regions)
    texts += _restore_lines(found.restore)
    for each in found.instances:
        if each.report.fell_behind:
            texts.append(Text(f"{each.id} had to begin again: {each.report.fell_behind}", style="dim"))
        if waiting := ", ".join(each.report.needs_restart):
            texts.append(Text(f"{each.id} applies {waiting} at its next start.", style="dim"))
        if each.report.options_problem:
            texts.append(Text(f"{each.id}: {each.report.options_problem}", style="yellow"))
        if stale := each.report.stale_indexes:
            names = ", ".join(
                f"{index.database}.{index.schema}.{index.name}" for index in stale[:INDEXES_SHOWN_MAX]
            )
            more = f" and {len(stale) - INDEXES_SHOWN_MAX} more" if len(stale) > INDEXES_SHOWN_MAX else ""
            line = f"The rules for sorting text have changed. No query uses {names}{more} until `sixfold reindex`."
            texts.append(Text(line, style="yellow"))
    if (volume := found.volume).short_since_s:
        since = datetime.fromtimestamp(volume.short_since_s)
        line = f"history begins at {since:%Y-%m-%d %H:%M:%S}, although {volume.window_s / 3600:g} hours are wanted"
        texts.append(Text(line, style="yellow"))
    return texts


def _restore_lines(restore: pb.RestoreStatus) -> list[Text]:
    if restore.state in ("", "complete"):
        return []
    how_far = {
        "preparing": "storage nodes read its log; there is no cluster yet",
        "failed": "failed; there is no cluster",
    }.get(
        restore.state,
        f"{size_text(restore.bytes_done)} of {size_text(restore.bytes_total)} are here; keep that backup",
    )
    problem = [Text(restore.problem, style="red")] if restore.problem else []
    return [Text(f"restore from {restore.url}: {how_far}", style="yellow"), *problem]


def offer_of_restore(found: pb.ClusterStatus) -> list[str]:
    """A line if copies are lost and there is a backup."""
    backup = found.backup
    is_unfinished = backup.HasField("restorable") and not backup.restorable
    if is_unfinished or not backup.url or all(each.loss_accepted for each in found.without_read_quorum):
        return []
    return [
        "If the lost copies never come back, the backup is the safer way, since it has only whole transactions:"
        f" `sixfold restore --from {shlex.quote(backup.url)} --dir NEW_FOLDER NEW`"
    ]


def without_read_quorum(group: pb.LostGroup) -> str:
    name = f"pg{group.group}"
    copies = f"{group.copies} of its {COPIES} copies {'is' if group.copies == 1 else 'are'} there"
    line = f"{name} has no read quorum: {copies}, {group.needed} are needed."
    if group.loss_accepted:
        return f"{line} Its loss is accepted: it is rebuilt from what is left."
    return f"{line} If the others never come back: `sixfold accept-loss {name}`"


def processes_table(processes: Sequence[pb.Process], nodes: Sequence[pb.Node]) -> Table:
    table = Table("process", "role", "az", "pid", "state", "health", "address", "", box=box.SIMPLE_HEAD)
    if on_machines := any(process.machine for process in processes):
        table.columns[2].header = "az, machine"
    node_of = {node.id: node for node in nodes}
    for process in processes:
        node = node_of.get(process.id, pb.Node())
        table.add_row(
            process.id,
            process.role,
            f"{process.az:3} {process.machine}" if on_machines else process.az,
            str(process.pid or ""),
            Text(process.state, style=COLOURS.get(process.state, "red")),
            Text(node.health, style=COLOURS.get(node.health, "red")),
            process.address,
            Text("; ".join(each for each in (process.detail, node.why, _stuck(node)) if each)),
        )
    return table


def instances_table(instances: Sequence[pb.Instance], engine: EngineName) -> Table:
    log = "redo" if engine is EngineName.MYSQL else "WAL"
    names = (
        "instance",
        "role",
        "tier",
        "SQL",
        "connections",
        "lag",
        "own changes",
        f"{log} since checkpoint",
    )
    table = Table(*names, "local cache", box=box.SIMPLE_HEAD)
    for each in instances:
        if not each.HasField("report"):
            table.add_row(each.id, Text(each.state, style="yellow"), str(each.tier))
            continue
        reads = each.report.role == "reader"
        table.add_row(
            each.id,
            "follower" if each.report.follows else each.report.role,
            str(each.tier),
            each.report.sql_address,
            str(each.report.connections),
            _lag(each.report, engine) if reads else "-",
            size_text(each.report.private_bytes) if reads else "-",
            size_text(each.report.wal_bytes),
            _local_cache(each.report),
        )
    return table


def _local_cache(instance: InstanceReport) -> Text:
    cache = instance.local_cache
    if cache.problem:
        return Text(f"{cache.state}: {cache.problem}", style="yellow")
    return Text(size_text(cache.size_bytes) if cache.state == "ok" else cache.state or "-")


def _lag(instance: InstanceReport, engine: EngineName) -> str:
    if engine is EngineName.MYSQL:  # a reader does not know how much binary log the writer has
        return f"{instance.lag_ms} ms" if instance.lag_ms else "0"
    return f"{instance.lag_ms} ms, {size_text(instance.lag_bytes)}" if instance.lag_bytes else "0"


def _stuck(node: pb.Node) -> str:
    """How many of the node's segments cannot move, because no other node has room."""
    count = len(node.stuck)
    return f"no room elsewhere for {count} of its segments" if count else ""


def _segments(segments: Sequence[pb.Segment]) -> Table:
    """A row for each group, and a column for each slot: its node, and how far behind the segment is."""
    groups: dict[int, list[pb.Segment]] = {}
    for segment in segments:
        groups.setdefault(segment.group, []).append(segment)
    table = Table("group", "SCL", *SLOTS, box=box.SIMPLE_HEAD)
    for group, members in list(groups.items())[-GROUPS_SHOWN_MAX:]:
        furthest = max(each.scl for each in members)
        table.add_row(f"pg{group}", str(furthest), *(_slot(members, slot) for slot in range(COPIES)))
    if len(groups) > GROUPS_SHOWN_MAX:
        table.caption = f"the last {GROUPS_SHOWN_MAX} of {len(groups)} groups; --json lists all"
    return table


def _slot(members: Sequence[pb.Segment], slot: int) -> Text:
    """The node that holds the slot and, in a line below, the node that is being filled to replace it."""
    here = [each for each in members if each.slot == slot]
    return Text("\n").join(_segment(each) for each in sorted(here, key=lambda each: bool(each.reason)))


def _segment(segment: pb.Segment) -> Text:
    text = Text(f"{segment.node} ")
    if segment.state in (SegmentState.FILLING, SegmentState.LACKS_ROOM):
        return text.append(segment.state, style="yellow")
    if segment.state not in ("ok", "behind"):
        return text.append(segment.state, style="red")
    if segment.lag:
        return text.append(f"-{segment.lag}", style="yellow")
    return text.append("ok", style="green")


def _changes(changes: Sequence[pb.Change]) -> Table:
    """Segments that are being replaced, and how far their layers have come."""
    headings = ("change", "from", "to", "reason", "source", "done", "rate", "left")
    table = Table(*headings, box=box.SIMPLE_HEAD)
    for each in changes[:CHANGES_SHOWN_MAX]:
        table.add_row(
            segment_name(each),
            each.from_ or "-",
            each.to,
            each.reason,
            each.source or "-",
            copied(each),
            f"{size_text(each.bytes_per_s)}/s" if each.bytes_per_s else "-",
            f"{each.seconds_left} s" if each.HasField("seconds_left") else "-",
        )
    if len(changes) > CHANGES_SHOWN_MAX:
        table.caption = f"the first {CHANGES_SHOWN_MAX} of {len(changes)} changes; --json lists all"
    return table


def segment_name(segment: pb.Segment | pb.Change) -> str:
    return f"pg{segment.group}/{SLOTS[segment.slot]}"


def copied(change: pb.Change) -> str:
    """How much of its layers a new segment has copied. Before and after that, the state of the segment."""
    if not change.HasField("bytes_total"):
        return change.state
    return f"{size_text(change.bytes_done)} of {size_text(change.bytes_total)}"


def size_text(size: int) -> str:
    """A size for humans: 512 B, 1.2 GiB."""
    units = ("B", "KiB", "MiB", "GiB", "TiB")
    power = min(max(size, 1).bit_length() - 1, 10 * len(units) - 1) // 10
    return f"{size} B" if power == 0 else f"{size / (1 << 10 * power):.1f} {units[power]}"
