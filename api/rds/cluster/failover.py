"""Operations that interrupt a cluster's clients: failover, stop and start."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError, invalid_cluster_state
from api.rds.descriptions import cluster_answer
from api.rds.inventory import read_inventory
from api.records import Fields
from proto import clusters_pb2 as pb
from proto import control_pb2
from volume.errors import InvalidRequest, VolumeBusy, VolumeError

_SERVES_S_MAX: Final = 20.0
"""Together with the request itself, this stays below the 60 s after which AWS's clients retry."""


_POLL_S: Final = 0.1


async def failover_db_cluster(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    cluster, to = inventory.cluster(given["DBClusterIdentifier"]), ""
    check_runs(cluster)
    if given.get("TargetDBInstanceIdentifier"):
        owner, target = inventory.instance(given["TargetDBInstanceIdentifier"])
        if owner.name != cluster.name or target.writes:
            raise ApiError("InvalidDBInstanceState", f"{target.name} is not a reader of {cluster.name}")
        to = target.name
    elif len(cluster.instance) < 2:
        raise invalid_cluster_state(f"{cluster.name} has no reader to promote; add one with CreateDBInstance")
    try:
        request = control_pb2.FailoverRequest(cluster=cluster.name, to=to)
        reply = await control.ask(request, control_pb2.FailoverReply)
    except (InvalidRequest, VolumeBusy) as error:
        raise invalid_cluster_state(str(error)) from error
    await wait_for_writer(control, cluster.name, reply.term)
    return await cluster_answer(control, cluster.name)


async def stop_db_cluster(control: ControlClient, given: Fields) -> Fields:
    return await _set_stopped(control, given, stopped=True)


async def start_db_cluster(control: ControlClient, given: Fields) -> Fields:
    return await _set_stopped(control, given, stopped=False)


async def _set_stopped(control: ControlClient, given: Fields, *, stopped: bool) -> Fields:
    cluster = (await read_inventory(control)).cluster(given["DBClusterIdentifier"])
    if cluster.stopped == stopped:
        raise invalid_cluster_state(f"{cluster.name} is {'stopped already' if stopped else 'not stopped'}")
    try:
        await control.change(pb.ChangeClusterRequest(name=cluster.name, stopped=stopped))
    except InvalidRequest as error:
        raise invalid_cluster_state(str(error)) from error
    if cluster.instance and not stopped:
        await wait_until(lambda: _writer_serves(control, cluster.name))
    return await cluster_answer(control, cluster.name)


async def _writer_serves(control: ControlClient, name: str) -> bool:
    instances = (each for it in await control.describe() if it.name == name for each in it.instance)
    return any(each.writes and each.serves for each in instances)


def check_runs(cluster: pb.Cluster) -> None:
    if cluster.stopped:
        raise invalid_cluster_state(f"{cluster.name} is stopped; start it with StartDBCluster")
    if not cluster.instance:
        raise invalid_cluster_state(f"{cluster.name} has no instance; add one with CreateDBInstance")


async def wait_for_writer(control: ControlClient, cluster: str, term: int) -> None:
    """Wait until the writer of this term, or of a later one, serves clients."""

    async def has_served() -> bool:
        reply = await control.ask(control_pb2.GetWritersRequest(cluster=cluster), control_pb2.GetWritersReply)
        return any(each.term >= term and each.served_at_s for each in reply.writer)

    await wait_until(has_served)


async def wait_until(is_done: Callable[[], Awaitable[bool]]) -> None:
    """Poll until done, and time out silently, because the change is applied and a client must not retry it.

    No status can make the client wait instead: Terraform fails on a cluster that reports "failing-over".
    """
    with suppress(TimeoutError, VolumeError):
        async with asyncio.timeout(_SERVES_S_MAX):
            while not await is_done():
                await asyncio.sleep(_POLL_S)
