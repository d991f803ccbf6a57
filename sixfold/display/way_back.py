"""The way back from a backtrack, a reset or a major upgrade, as commands print it."""

from datetime import UTC, datetime

from operations.times import format_time
from proto.status_pb2 import WayBack
from sixfold.display.output import console
from sixfold.options import Deployment


def exact_time(time_s: float) -> str:
    """Format a whole millisecond in local time, with its UTC offset."""
    return datetime.fromtimestamp(time_s, UTC).astimezone().isoformat(" ", "milliseconds")


def way_back_command(cluster: str, time_s: float, deployment: Deployment) -> str:
    return deployment.command("backtrack", exact_time(time_s), cluster=cluster)


def print_way_back(action: str, cluster: str, way_back: WayBack, deployment: Deployment) -> None:
    if way_back.time_s:
        console.out(f"To undo the {action}: {way_back_command(cluster, way_back.time_s, deployment)}")


def way_back_text(way_back: WayBack) -> str:
    if not way_back.time_s:
        return ""
    return f"a backtrack to '{exact_time(way_back.time_s)}'; kept until {format_time(way_back.expires_s)}"


def way_back_object(way_back: WayBack) -> dict[str, float] | None:
    """What `--json` prints."""
    return {"time_s": way_back.time_s, "expires_s": way_back.expires_s} if way_back.time_s else None
