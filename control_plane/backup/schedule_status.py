"""The status and Prometheus metrics of a backup's scheduled snapshots and verification."""

from collections.abc import Iterator, Mapping

from prometheus_client.core import Metric

from backup.snapshots import scheduled_snapshots
from cluster.scheduling.schedules import Job
from control_plane.backup.uploader import Uploader
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_schedule
from proto import archive_pb2 as pb
from runtime.metrics import gauge


def schedule_status(state: State, uploader: Uploader) -> pb.BackupStatus:
    """Return a status that has only the schedules. The results of runs at another location are omitted."""
    cluster, url, status = uploader.backup.cluster, uploader.backup.url, pb.BackupStatus()
    if found := backup_schedule(state, cluster, Job.BACKUP_SNAPSHOT):
        status.snapshot_schedule.CopyFrom(
            pb.SnapshotSchedule(
                **found.retention._asdict(),
                next_s=found.next_s,
                last_s=found.ran_s if found.location == url else None,
                count=len(scheduled_snapshots(uploader.index)),
            )
        )
    if found := backup_schedule(state, cluster, Job.BACKUP_VERIFY):
        verification = status.verify_schedule
        verification.expression, verification.next_s = found.expression, found.next_s
        if found.location == url:
            verification.last_s = found.ran_s
            verification.problems, verification.first_problem = found.problems, found.first_problem
    return status


def schedule_metrics(state: State, uploaders: Mapping[str, Uploader]) -> Iterator[Metric]:
    by = ["cluster"]
    taken = gauge("backup_snapshot_timestamp_seconds", "When the last scheduled snapshot was taken", by=by)
    verified = gauge("backup_verify_timestamp_seconds", "When the last scheduled verification ended", by=by)
    problems = gauge(
        "backup_verify_problems", "Corrupt or missing objects that this verification has found", by=by
    )
    for cluster, uploader in uploaders.items():
        status = schedule_status(state, uploader)
        if status.snapshot_schedule.HasField("last_s"):
            taken.add_metric([cluster], status.snapshot_schedule.last_s)
        if status.verify_schedule.HasField("last_s"):
            verified.add_metric([cluster], status.verify_schedule.last_s)
            problems.add_metric([cluster], status.verify_schedule.problems)
    return iter((taken, verified, problems))
