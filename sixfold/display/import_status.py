"""A cluster's import, as `status` shows it."""

from contextlib import suppress

from rich.text import Text

from clients.deployment.cluster_status import import_report
from clients.deployment.control_client import ControlClient
from clients.reporting import notice
from cluster.errors import CommandFailed
from cluster.imports import ImportPhase
from proto.status_pb2 import ClusterStatus
from sixfold.display.output import size_text
from volume.errors import VolumeError


def warn_of_unfollowed(client: ControlClient, source: str) -> None:
    """Say what a new copy lacks if its source is an import. A snapshot has no status."""
    with suppress(VolumeError, CommandFailed):
        if (report := import_report(client.status(source))) and report.unfollowed:
            notice(
                f"{source} is an import, so this copy may be out of date in what only the cut-over copies:"
                f" {'; '.join(report.unfollowed)}"
            )


def import_notes(status: ClusterStatus) -> list[Text]:
    if (report := import_report(status)) is None:
        return []
    kept = (
        f" The source keeps {size_text(report.retained_bytes)} of WAL for it."
        if report.retained_bytes
        else ""
    )
    if report.error:
        return [
            Text(f"The import from {report.source} fails: {report.error.rstrip('.')}.{kept}", style="red")
        ]
    lag = "and is catching up" if report.is_catching_up else f"{report.lag_s:.1f} s behind"
    gaps = (
        f", except for what only the cut-over copies: {'; '.join(report.unfollowed)}"
        if report.unfollowed
        else ""
    )
    lines: dict[str, str] = {
        ImportPhase.COPYING: f"The copy of {report.source} is incomplete. Unless `sixfold operations` shows it running, run `sixfold import` again.",
        ImportPhase.FOLLOWING: f"{status.cluster} follows {report.source}, {lag}{gaps}.{kept}",
        ImportPhase.ENDING: f"The cut-over from {report.source} is incomplete. Unless `sixfold operations` shows it running, run `sixfold cut-over` again.",
    }
    return [
        Text(
            lines.get(report.phase, f"The import from {report.source} waits for the writer."), style="yellow"
        )
    ]
