"""The lines of `status` and `backups` that describe a backup."""

import math
import time
from collections.abc import Iterator
from datetime import datetime

from rich.text import Text

from cluster.regions import cluster_option
from operations.text import counted
from operations.times import format_time
from proto.archive_pb2 import BackupStatus
from sixfold.display.output import size_text


def encryption_label(master_id: str) -> str:
    return f"encrypted (master key {master_id})" if master_id else "encrypted"


def backup_line(backup: BackupStatus, cluster: str = "") -> Text:
    if not backup.url:
        return Text(
            "No backup is configured. Replication does not replace one: run"
            f" `sixfold backups enable URL{cluster_option(cluster)}`.",
            style="yellow",
        )
    parts = [f"backup {backup.url}", *([encryption_label(backup.master_key)] if backup.master_key else [])]
    if backup.restorable:
        gaps = f", with {counted(backup.gaps, 'gap')}" if backup.gaps else ""
        parts.append(f"restorable from {datetime.fromtimestamp(math.ceil(backup.earliest_s))}{gaps}")
    else:
        parts.append("not restorable yet" if backup.HasField("restorable") else "status not known yet")
    if backup.HasField("behind_s"):
        parts.append(f"at most {math.ceil(backup.behind_s)} s behind")
    if backup.copy_bytes_total:
        done = f"{size_text(backup.copy_bytes_done)} of {size_text(backup.copy_bytes_total)}"
        parts.append(f"{'next base' if backup.restorable else 'first copy'}: {done}")
    if backup.restorable:
        parts.append(size_text(backup.size_bytes))
    line = Text("   ".join(parts), style="" if backup.restorable else "yellow")
    for each in _schedule_lines(backup):
        line.append(f"\n{each}")
    if backup.verify_schedule.problems:
        line.append(
            f"\nThe last verification found {counted(backup.verify_schedule.problems, 'problem')}:"
            f" {backup.verify_schedule.first_problem}. `sixfold backups verify` lists all.",
            style="red",
        )
    return line.append(f"\nThe backup is stalled: {backup.held_by}", style="red") if backup.held_by else line


def _schedule_lines(backup: BackupStatus) -> Iterator[str]:
    if backup.HasField("snapshot_schedule"):
        it = backup.snapshot_schedule
        kept = f"keeps {it.daily} daily, {it.weekly} weekly, {it.monthly} monthly"
        yield f"  {counted(it.count, 'scheduled snapshot')}   {kept}   {_runs(it.last_s, it.next_s)}"
    if backup.HasField("verify_schedule"):
        interval = backup.verify_schedule.expression.removeprefix("rate(").removesuffix(")")
        runs = _runs(backup.verify_schedule.last_s, backup.verify_schedule.next_s)
        yield f"  verified every {interval.removeprefix('1 ')}   {runs}"


def _runs(last_s: float, next_s: float) -> str:
    last = f"last {format_time(last_s)}   " if last_s else ""
    return f"{last}{'next' if next_s > time.time() else 'due since'} {format_time(next_s)}"
