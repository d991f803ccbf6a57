"""Snapshot restores, point-in-time restores and clones. All three fork a volume."""

import time

from api.errors import ApiError, invalid
from api.plane import ControlClient
from api.rds.clusters import new_cluster
from api.rds.descriptions import cluster_answer, cluster_fields
from api.rds.estate import Inventory, look
from api.rds.moments import in_words, microseconds, too_early
from api.records import Fields
from proto import clusters_pb2 as pb
from volume.errors import LsnCollected


async def restore_db_cluster_from_snapshot(plane: ControlClient, given: Fields) -> Fields:
    estate = await look(plane)
    snapshot = estate.snapshot(given["SnapshotIdentifier"])
    if not snapshot.ready:
        raise ApiError(
            "InvalidDBClusterSnapshotStateFault", f"{snapshot.name} is still being created; try again"
        )
    request = new_cluster(estate, given, snapshot)
    await plane.ask(request, pb.MakeClusterReply)
    return await cluster_answer(plane, request.name)


async def restore_db_cluster_to_point_in_time(plane: ControlClient, given: Fields) -> Fields:
    estate = await look(plane)
    source, time_s = _source(estate, given), _time_s(given)
    request = new_cluster(estate, given, source)
    if time_s is not None:
        request.at.time_us = microseconds(time_s)
    try:
        await plane.ask(request, pb.MakeClusterReply)
    except LsnCollected as error:
        raise too_early("InvalidRestoreFault", source) from error
    return await cluster_answer(plane, request.name)


def _source(estate: Inventory, given: Fields) -> pb.Cluster:
    if ("SourceDBClusterIdentifier" in given) == ("SourceDbClusterResourceId" in given):
        raise ApiError(
            "InvalidParameterCombination",
            "give either SourceDBClusterIdentifier or SourceDbClusterResourceId",
        )
    if "SourceDBClusterIdentifier" in given:
        return estate.cluster(given["SourceDBClusterIdentifier"])
    for each in estate.clusters.values():
        if cluster_fields(estate, each)["DbClusterResourceId"] == given["SourceDbClusterResourceId"]:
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
        raise ApiError("InvalidParameterCombination", "give either RestoreToTime or UseLatestRestorableTime")
    if time_s > time.time():
        raise invalid(f"RestoreToTime is in the future: it is now {in_words(time.time())}")
    return float(time_s)
