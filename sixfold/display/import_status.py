"""A cluster's import, as `status` shows it."""

from rich.text import Text

from cluster.imports import ImportPhase
from operations.deployment.cluster_status import import_report
from proto.status_pb2 import ClusterStatus
from sixfold.display.output import size_text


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
    lines: dict[str, str] = {
        ImportPhase.COPYING: f"The copy of {report.source} is incomplete. Unless `sixfold operations` shows it running, run `sixfold import` again.",
        ImportPhase.FOLLOWING: f"{status.cluster} follows {report.source}, {report.lag_s:.1f} s behind.{kept}",
        ImportPhase.ENDING: f"The cut-over from {report.source} is incomplete. Unless `sixfold operations` shows it running, run `sixfold cut-over` again.",
    }
    return [
        Text(
            lines.get(report.phase, f"The import from {report.source} waits for the writer."), style="yellow"
        )
    ]
