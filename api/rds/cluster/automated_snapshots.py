"""The schedule of a cluster's automated snapshots: one a day, at the start of its backup window.

The control plane takes and deletes them. Its snapshot `rds.NAME` is called `rds:NAME` here, as in AWS.
"""

import re
import time
from contextlib import suppress
from typing import Final

from api.arns import AUTOMATED
from api.control_client import ControlClient
from api.errors import invalid
from api.rds.cluster.snapshots import snapshot_record
from api.rds.descriptions import BACKUP_WINDOW, DAY_S
from api.rds.inventory import Inventory, is_automated
from api.records import ApiRecord, Fields, put_records
from api.schedules import new_schedule_record, schedule_record, with_schedule
from cluster.scheduling.expressions import next_time_s
from cluster.scheduling.schedules import Job, Schedule
from proto import clusters_pb2 as pb
from proto.control_pb2 import DeleteClusterRequest
from volume.errors import InvalidRequest

_WINDOW: Final = "PreferredBackupWindow"
_WINDOW_S_MIN: Final = 1800
_FIRST_DELAY_S: Final = 3600
"""Without a window of its own, a cluster waits at least this long, so that short-lived ones get no snapshot."""


def first_schedule(cluster: ApiRecord) -> pb.Record:
    """Return the schedule for a new cluster's record."""
    days = cluster.fields.get("BackupRetentionPeriod", 1)
    schedule = _schedule(cluster.fields.get(_WINDOW), days)
    return with_schedule(new_schedule_record(cluster.cluster, AUTOMATED), schedule).saved()


async def changed_schedule(
    control: ControlClient, name: str, cluster: Fields, given: Fields
) -> list[pb.Record]:
    """Return the records that a ModifyDBCluster request changes. `cluster` is the description before it.

    A cluster of the command line or of an earlier release gets its schedule here.
    """
    if not given.keys() & {_WINDOW, "BackupRetentionPeriod"}:
        return []
    record = await schedule_record(control, name, AUTOMATED)
    wanted = cluster | given
    window, days = wanted[_WINDOW], wanted["BackupRetentionPeriod"]
    if record.version and window == cluster[_WINDOW]:
        return [record.with_fields({"keep_s": days * DAY_S}).saved()]
    # An earlier release has stored any text as the window.
    is_chosen = _WINDOW in given or (window != BACKUP_WINDOW and _parsed(window))
    return [with_schedule(record, _schedule(window if is_chosen else None, days)).saved()]


def _schedule(window: str | None, days: int) -> Schedule:
    """Build the schedule. If the chosen window is open, the first snapshot is due at once."""
    if (parsed := _parsed(BACKUP_WINDOW if window is None else window)) is None:
        raise invalid(f"{_WINDOW} is a range of at least 30 minutes in UTC, such as {BACKUP_WINDOW}")
    start_s, length_s = parsed
    expression = f"cron({start_s // 60 % 60} {start_s // 3600} * * ? *)"
    after_s = time.time() + _FIRST_DELAY_S if window is None else time.time() - length_s
    return Schedule(
        AUTOMATED, Job.SNAPSHOT, expression, next_time_s(expression, after_s), max(1, days) * DAY_S
    )


def _parsed(window: str) -> tuple[int, int] | None:
    """Return the window's start in seconds after midnight, and its length; None if it is invalid."""
    found = re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])-([01]?[0-9]|2[0-3]):([0-5][0-9])", window)
    if found is None:
        return None
    start_s, end_s = (3600 * int(found[at]) + 60 * int(found[at + 1]) for at in (1, 3))
    return (start_s, length_s) if (length_s := (end_s - start_s) % DAY_S) >= _WINDOW_S_MIN else None


async def release_automated_snapshots(
    control: ControlClient, inventory: Inventory, cluster: str, *, keep: bool
) -> None:
    """Delete the snapshots of a deleted cluster, or store the fields that they had from it.

    `inventory` is from before the deletion.
    """
    for each in inventory.snapshots.values():
        if is_automated(each) and each.source == cluster:
            with suppress(InvalidRequest):  # it has just expired, or it is being copied and expires later
                if keep:
                    await put_records(control, snapshot_record(inventory, each).saved())
                else:
                    await control.change(DeleteClusterRequest(name=each.name))
