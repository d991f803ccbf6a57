"""The tables of `status` and `top`: processes, instances, segments, and segments that are being replaced."""

from collections.abc import Sequence
from typing import Final

from rich.table import Table
from rich.text import Text

from cluster.engine import EngineName
from cluster.states import CacheState, ProcessState
from control_plane.probes.health import Health
from control_plane.state.models.core import InstanceReport
from proto import status_pb2 as pb
from sixfold.display.output import new_table, size_text
from volume.segment_state import SERVING_STATES, SegmentState

GROUPS_SHOWN_MAX: Final = 8
CHANGES_SHOWN_MAX: Final = 8
SLOTS: Final = "abcdef"

COLOURS: Final[dict[str, str]] = {
    **dict.fromkeys((ProcessState.RUNNING, Health.OK), "green"),
    **dict.fromkeys((ProcessState.STARTING, ProcessState.PAUSED, Health.SLOW), "yellow"),
    **dict.fromkeys((ProcessState.STOPPED, Health.UNKNOWN, Health.DRAINED), "dim"),
    Health.DRAINING: "cyan",
}
"""The colours of process and node states. All other states are red."""


def processes_table(processes: Sequence[pb.Process], nodes: Sequence[pb.Node]) -> Table:
    table = new_table("process", "role", "az", "pid", "state", "health", "address", "")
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
    sizes = ("local overlay", f"{log} since checkpoint", "local cache")
    table = new_table("instance", "role", "version", "tier", "SQL", "connections", "lag", *sizes)
    for each in instances:
        if not each.HasField("report"):
            table.add_row(each.id, Text(each.state, style="yellow"), "", str(each.tier))
            continue
        reads = each.report.role == "reader"
        table.add_row(
            each.id,
            "secondary" if each.report.follows else each.report.role,
            version_text(each.report),
            str(each.tier),
            each.report.sql_address,
            str(each.report.connections),
            _lag(each.report, engine) if reads else "-",
            size_text(each.report.private_bytes) if reads else "-",
            size_text(each.report.wal_bytes),
            _local_cache(each.report),
        )
    return table


def version_text(instance: InstanceReport) -> str:
    """Return the release that an instance runs, with its added packages."""
    return "+".join([instance.engine_version, *instance.extensions])


def _local_cache(instance: InstanceReport) -> Text:
    cache = instance.local_cache
    if cache.problem:
        return Text(f"{cache.state}: {cache.problem}", style="yellow")
    return Text(size_text(cache.size_bytes) if cache.state == CacheState.OK else cache.state or "-")


def _lag(instance: InstanceReport, engine: EngineName) -> str:
    if engine is EngineName.MYSQL:  # a reader does not know how much binary log the writer has
        return f"{instance.lag_ms} ms" if instance.lag_ms else "0"
    return f"{instance.lag_ms} ms, {size_text(instance.lag_bytes)}" if instance.lag_bytes else "0"


def _stuck(node: pb.Node) -> str:
    """How many of the node's segments cannot move, because no other node has room."""
    count = len(node.stuck)
    return f"no other node has room for {count} of its segments" if count else ""


def segments_table(segments: Sequence[pb.Segment], total: int) -> Table:
    """A row for each group, and a column for each copy: its node, and how far behind the segment is.

    Of many groups, it shows those with the fewest available copies, and then the last ones.
    """
    groups: dict[int, list[pb.Segment]] = {}
    for segment in segments:
        groups.setdefault(segment.group, []).append(segment)
    slots = sorted({each.slot for each in segments})
    table = new_table("group", "SCL", *(SLOTS[slot] for slot in slots))
    by_need = sorted(groups, key=lambda id: (sum(each.state in SERVING_STATES for each in groups[id]), -id))
    for group in sorted(by_need[:GROUPS_SHOWN_MAX]):
        members = groups[group]
        furthest = max(each.scl for each in members)
        table.add_row(f"pg{group}", str(furthest), *(_slot(members, slot) for slot in slots))
    if total > GROUPS_SHOWN_MAX:
        table.caption = f"{GROUPS_SHOWN_MAX} of {total} groups; --json lists all"
    return table


def _slot(members: Sequence[pb.Segment], slot: int) -> Text:
    """The node that holds the slot and, in a line below, the node that is being filled to replace it."""
    here = [each for each in members if each.slot == slot]
    return Text("\n").join(_segment(each) for each in sorted(here, key=lambda each: bool(each.reason)))


def _segment(segment: pb.Segment) -> Text:
    text = Text(f"{segment.node} ")
    if segment.state in (SegmentState.FILLING, SegmentState.LACKS_ROOM):
        return text.append(segment.state, style="yellow")
    if segment.state not in SERVING_STATES:
        return text.append(segment.state, style="red")
    if segment.lag:
        return text.append(f"-{segment.lag}", style="yellow")
    return text.append("ok", style="green")


def changes_table(changes: Sequence[pb.Change]) -> Table:
    """Return the table of segments that are being replaced, with the progress of copying their layers."""
    table = new_table("change", "from", "to", "reason", "source", "done", "rate", "left")
    for each in changes[:CHANGES_SHOWN_MAX]:
        table.add_row(
            segment_name(each),
            each.from_ or "-",
            each.to,
            each.reason,
            each.source or "-",
            copy_progress(each),
            f"{size_text(each.bytes_per_s)}/s" if each.bytes_per_s else "-",
            f"{each.seconds_left} s" if each.HasField("seconds_left") else "-",
        )
    if len(changes) > CHANGES_SHOWN_MAX:
        table.caption = f"the first {CHANGES_SHOWN_MAX} of {len(changes)} changes; --json lists all"
    return table


def segment_name(segment: pb.Segment | pb.Change) -> str:
    return f"pg{segment.group}/{SLOTS[segment.slot]}"


def copy_progress(change: pb.Change) -> str:
    """Return a new segment's progress in copying its layers; before and after that, its state."""
    if not change.HasField("bytes_total"):
        return change.state
    return f"{size_text(change.bytes_done)} of {size_text(change.bytes_total)}"
