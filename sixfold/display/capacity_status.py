"""The lines of `sixfold status` about ACUs, auto scaling, auto-pause and the gateway."""

from collections.abc import Sequence

from rich.text import Text

from cluster.capacity import DRAIN_S_MAX
from operations.text import counted
from operations.times import format_duration, format_time
from proto.status_pb2 import CapacityStatus, ClusterStatus, GatewayStatus, Instance


def capacity_notes(instances: Sequence[Instance]) -> list[Text]:
    alike: dict[tuple[str, str], list[str]] = {}
    for each in instances:
        if (capacity := each.report.capacity).acus:
            acus = f"{each.id} {capacity.acus:g} ACU{'' if capacity.acus == 1 else 's'}"
            alike.setdefault((capacity.limited, capacity.why_not), []).append(acus)
    notes = [
        Text(
            f"capacity: {', '.join(acus)}{_limit_note(limited, why)}",
            style="yellow" if why and not limited else "",
        )
        for (limited, why), acus in alike.items()
    ]
    if added := [each.id for each in instances if each.scaled]:
        notes.append(Text(f"added by auto scaling: {', '.join(added)}", style="dim"))
    leaving = (each.id for each in instances if each.leaving)
    when = f"when its sessions have closed, or after {DRAIN_S_MAX // 60} minutes"
    return notes + [Text(f"{id} is draining: it stops {when}.", style="dim") for id in leaving]


def _limit_note(limited: str, why_not: str) -> str:
    if not why_not:
        return ""
    return f"; memory is not limited: {why_not}" if limited else f"; not limited: {why_not}"


def pause_lines(status: ClusterStatus) -> list[str]:
    """Return the lines. They contain names that clients have chosen."""
    has_auto_pause = status.capacity.HasField("pause_after_s")
    lines = _auto_pause_lines(status.capacity, paused=status.paused) if has_auto_pause else []
    return lines + ([_gateway_lines(status.gateway)] if status.HasField("gateway") else [])


def _auto_pause_lines(capacity: CapacityStatus, *, paused: bool) -> list[str]:
    if paused:
        lines = [
            f"The cluster has been paused since {format_time(capacity.paused_s)}; the next connection resumes it."
        ]
    else:
        why = f" Last postponed because {capacity.awake_because}." if capacity.awake_because else ""
        lines = [f"Auto-pause after {format_duration(capacity.pause_after_s)} of inactivity.{why}"]
    if capacity.woken_by:
        lines.append(f"Last resumed at {format_time(capacity.woken_s)} by {capacity.woken_by}.")
    if capacity.quiet_clients:
        lines.append(f"Clients that do not resume the cluster: {', '.join(capacity.quiet_clients)}.")
    return lines


def _gateway_lines(gateway: GatewayStatus) -> str:
    where = "at the cluster endpoint" if gateway.at_endpoint else "on its own port"
    return (
        f"The gateway {where} has {counted(gateway.sessions, 'session')} ({gateway.pinned} pinned). So"
        f" far, {gateway.moved} moved to a new writer, and {gateway.ended} closed with the old one."
    )
