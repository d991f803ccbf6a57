"""The backtrack operations. Each backtrack leaves the previous volume behind, and those volumes form the
backtrack history.
"""

import time
from contextlib import suppress
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_cluster_state
from api.rds.cluster.failover import check_runs, wait_for_writer
from api.rds.inventory import read_inventory
from api.rds.protocol.listing import filtered, paged
from api.rds.restore.times import backup_hint, format_time, microseconds
from api.records import ApiRecord, Fields, get_records, put_records
from proto import clusters_pb2 as pb
from proto import control_pb2
from volume.errors import InvalidRequest, LsnCollected, RecordChanged

_FILTERS: Final = {"db-cluster-backtrack-id": "BacktrackIdentifier", "db-cluster-backtrack-status": "Status"}


async def backtrack_db_cluster(control: ControlClient, given: Fields) -> Fields:
    cluster, named = await _cluster_of(control, given)
    check_runs(cluster)
    if given["BacktrackTo"] > time.time():
        raise invalid(f"BacktrackTo is in the future: it is now {format_time(time.time())}")
    times_s = [given["BacktrackTo"]]
    if given.get("UseEarliestTimeOnPointInTimeUnavailable") and cluster.readable_since_s:
        times_s.append(min(cluster.readable_since_s, time.time()))
    done = await _backtrack(control, cluster, times_s)
    await wait_for_writer(control, cluster.name, done.term)
    found = await _backtracks(control, cluster)
    landed = {"BacktrackTo": done.landed.time_us / 1e6 or times_s[0]}
    listed = {_key(cluster, each["BacktrackedFrom"]) for each in found}
    old = [each for each in (await get_records(control, _key(cluster))).values() if each.key not in listed]
    new = ApiRecord(_key(cluster, done.left_s), landed, cluster.name)
    with suppress(RecordChanged):  # an error here would repeat the backtrack
        await put_records(control, new.saved(), *(each.removed() for each in old))
    status = found[-1]["Status"] if found else "completed"
    return named | _fields(done.left_s, status) | landed


async def describe_db_cluster_backtracks(control: ControlClient, given: Fields) -> Fields:
    cluster, named = await _cluster_of(control, given)
    found = [named | each for each in await _backtracks(control, cluster)]
    if id := given.get("BacktrackIdentifier"):
        found = [each for each in found if each["BacktrackIdentifier"] == id.lower()]
        if not found:
            raise ApiError("DBClusterBacktrackNotFoundFault", f"Backtrack {id} not found.")
    return paged(given, "DBClusterBacktracks", filtered(given, found, _FILTERS), "BacktrackIdentifier")


async def _cluster_of(control: ControlClient, given: Fields) -> tuple[pb.Cluster, Fields]:
    """Return the request's cluster, and the field that names it in a response."""
    inventory = await read_inventory(control)
    cluster = inventory.cluster(given["DBClusterIdentifier"])
    return cluster, {"DBClusterIdentifier": inventory.identifier(cluster.name, "cluster")}


async def _backtrack(
    control: ControlClient, cluster: pb.Cluster, times_s: list[float]
) -> control_pb2.BacktrackReply:
    """Backtrack to the first of these times that lies within the retention window."""
    for time_s in times_s:
        request = control_pb2.BacktrackRequest(cluster=cluster.name, time_us=microseconds(time_s))
        try:
            return await control.ask(request, control_pb2.BacktrackReply)
        except LsnCollected as error:
            reason = str(error)
        except InvalidRequest as error:
            raise invalid_cluster_state(str(error)) from error
    raise invalid(reason + backup_hint(cluster))


async def _backtracks(control: ControlClient, cluster: pb.Cluster) -> list[Fields]:
    """Return the cluster's backtracks, oldest first."""
    volumes = (await control.ask(control_pb2.GetClustersRequest(), control_pb2.GetClustersReply)).cluster
    request = control_pb2.GetWritersRequest(cluster=cluster.name)
    writers = (await control.ask(request, control_pb2.GetWritersReply)).writer
    records = await get_records(control, _key(cluster))
    times_s = sorted(each.past_until_s for each in volumes if each.past_of == cluster.name)
    serves = any(each.served_at_s for each in writers[:1])
    return [
        _fields(left_s, "completed" if serves or left_s < times_s[-1] else "applying")
        | records.get(_key(cluster, left_s), ApiRecord("")).fields
        for left_s in times_s
    ]


def _key(cluster: pb.Cluster, left_s: float = 0) -> str:
    """Return the key of the record that holds a backtrack's restore point; without a time, the prefix of all
    such keys.
    """
    return f"backtrack:{cluster.name}:{round(left_s) or ''}"


def _fields(left_s: float, status: str) -> Fields:
    return {
        "BacktrackIdentifier": f"backtrack-{round(left_s)}",
        "BacktrackedFrom": left_s,
        "BacktrackRequestCreationTime": left_s,
        "Status": status,
    }
