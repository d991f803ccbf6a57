"""The line of `status` and `backup` that describes a backup."""

import math
from datetime import datetime

from rich.text import Text

from proto.archive_pb2 import BackupStatus
from sixfold.display.output import counted, size_text


def encryption_label(master_id: str) -> str:
    return f"encrypted (master key {master_id})" if master_id else "encrypted"


def backup_line(backup: BackupStatus) -> Text:
    if not backup.url:
        return Text(
            "No backup is configured. Replication does not replace one: run `sixfold backup URL`.",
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
    return line.append(f"\nThe backup is stalled: {backup.held_by}", style="red") if backup.held_by else line
