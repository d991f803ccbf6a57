"""Snapshot restores, point-in-time restores and clones. They fork a volume, or else restore it from a backup."""

import time
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_combination
from api.rds.cluster.clusters import new_cluster
from api.rds.descriptions import cluster_answer, cluster_fields
from api.rds.inventory import Inventory, create, read_inventory
from api.rds.restore.times import backup_hint, format_time, microseconds
from api.records import Fields
from proto import clusters_pb2 as pb
from volume.errors import DeadlineExceeded, LsnCollected, NotRestorable

_RESTORE_WAIT_S: Final = 20.0
"""A longer restore from a backup continues after the response, and its cluster has the status `creating`."""


async def restore_db_cluster_from_snapshot(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    snapshot = inventory.snapshot(given["SnapshotIdentifier"])
    if not snapshot.ready:
        raise ApiError(
            "InvalidDBClusterSnapshotStateFault", f"{snapshot.name} is still being created; try again"
        )
    request = new_cluster(control, inventory, given, snapshot)
    await create(control, request)
    return await cluster_answer(control, request.name)


async def restore_db_cluster_to_point_in_time(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    source, time_s = _source(inventory, given), _time_s(given)
    request = new_cluster(control, inventory, given, source)
    if time_s is not None:
        request.at.time_us = microseconds(time_s)
    try:
        await create(control, request)
    except LsnCollected as error:
        if time_s is None:
            raise ApiError("InvalidRestoreFault", str(error)) from error
        await _restore_from_backup(control, request, f"{error}{backup_hint(source)}")
    return await cluster_answer(control, request.name)


async def _restore_from_backup(control: ControlClient, request: pb.MakeClusterRequest, refusal: str) -> None:
    """`refusal` says why the history lacks the time."""
    request.from_backup = True
    try:
        await create(control, request, _RESTORE_WAIT_S)
    except LsnCollected as error:
        raise ApiError("InvalidRestoreFault", refusal) from error
    except NotRestorable as error:
        raise ApiError("InvalidRestoreFault", str(error)) from error
    except DeadlineExceeded:
        if all(each.name != request.name for each in await control.describe()):
            raise


def _source(inventory: Inventory, given: Fields) -> pb.Cluster:
    if ("SourceDBClusterIdentifier" in given) == ("SourceDbClusterResourceId" in given):
        raise invalid_combination("give either SourceDBClusterIdentifier or SourceDbClusterResourceId")
    if "SourceDBClusterIdentifier" in given:
        return inventory.cluster(given["SourceDBClusterIdentifier"])
    for each in (inventory.clusters[name] for name in inventory.listed("cluster").values()):
        if cluster_fields(inventory, each)["DbClusterResourceId"] == given["SourceDbClusterResourceId"]:
            return each
    raise ApiError("DBClusterNotFoundFault", f"DBCluster {given['SourceDbClusterResourceId']} not found.")


def _time_s(given: Fields) -> float | None:
    """Return the requested point in time, or None for the latest."""
    kind, time_s = given.get("RestoreType", "full-copy"), given.get("RestoreToTime")
    if kind not in ("full-copy", "copy-on-write"):
        raise invalid("RestoreType must be full-copy or copy-on-write")
    if time_s is None and (given.get("UseLatestRestorableTime") or kind == "copy-on-write"):
        return None
    if time_s is None or given.get("UseLatestRestorableTime"):
        raise invalid_combination("give either RestoreToTime or UseLatestRestorableTime")
    if time_s > time.time():
        raise invalid(f"RestoreToTime is in the future: it is now {format_time(time.time())}")
    return float(time_s)
