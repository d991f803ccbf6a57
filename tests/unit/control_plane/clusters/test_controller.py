"""The lifecycle of clusters and the reconciliation of their processes by the real control plane, in virtual time."""

import asyncio
from itertools import count

import pytest

from proto.capacity_pb2 import Capacity, SetCapacityRequest
from proto.clusters_pb2 import (
    ChangeClusterRequest,
    DropInstanceRequest,
    MakeClusterRequest,
    MakeInstanceRequest,
    Options,
    PutRecordsRequest,
    Record,
)
from proto.control_pb2 import BacktrackRequest, DeleteClusterRequest, GetClustersRequest
from tests.simulation.sim_clock import SimClock
from tests.unit.control_plane.simulated_deployment import Deployment, eventually, simulated
from volume.errors import InvalidRequest, Protected


async def volumes(deployment: Deployment) -> list[str]:
    return sorted(each.volume.name for each in (await deployment.ask(GetClustersRequest())).cluster)


async def until_deleted(deployment: Deployment, name: str) -> None:
    async def is_deleted() -> bool:
        return name not in await volumes(deployment) and not deployment.processes(name)

    await eventually(is_deleted)


def ids(deployment: Deployment, cluster: str = "main") -> list[str]:
    return [each.id for each in deployment.processes(cluster)]


@simulated
async def test_a_stopped_cluster_has_no_processes_until_it_is_started(world):
    deployment = await world.deploy(("az1", "az2"))
    await deployment.insert("kept")
    await deployment.ask(ChangeClusterRequest(name="main", stopped=True))
    assert ids(deployment) == [], "the reply waits for the processes"
    assert not (await deployment.clusters())["main"].stopping
    with pytest.raises(InvalidRequest, match="main is stopped"):
        await deployment.ask(MakeInstanceRequest())

    await deployment.restart_control_plane()
    await asyncio.sleep(2)
    assert ids(deployment) == []
    await deployment.ask(ChangeClusterRequest(name="main", stopped=False))
    await deployment.until_serving()
    assert (ids(deployment), deployment.rows()) == (["db1", "db2"], ["kept"])
    assert await deployment.writer_terms() == [("db1", "the first writer")], "a stop is not a failover"


@simulated
async def test_a_new_control_plane_completes_an_interrupted_stop(world):
    deployment = await world.deploy()
    for writes in count(1):
        assert await deployment.interrupt(
            deployment.ask(ChangeClusterRequest(name="main", stopped=True)), writes
        )
        if (await deployment.clusters())["main"].stopped:
            break

    async def has_stopped() -> bool:
        return not (await deployment.clusters())["main"].stopping and not ids(deployment)

    await eventually(has_stopped)
    await deployment.ask(ChangeClusterRequest(name="main", stopped=False))
    await deployment.until_serving()


@simulated
async def test_dropping_the_writer_switches_over_first_and_the_last_instance_is_not_replaced(world):
    deployment = await world.deploy(("az1", "az2"))
    await deployment.insert("kept")
    await deployment.ask(DropInstanceRequest(name="db1"))
    assert ids(deployment) == ["db2"]
    assert (await deployment.writer_terms())[1:] == [("db2", "an operator asked for it")]

    await deployment.ask(DropInstanceRequest(name="db2"))
    await asyncio.sleep(2)
    assert ids(deployment) == []
    await deployment.ask(MakeInstanceRequest(name="again"))
    await deployment.until_serving()
    assert (deployment.writer().id, deployment.rows()) == ("again", ["kept"])


@simulated
async def test_a_new_control_plane_completes_the_removal_of_an_instance(world):
    deployment = await world.deploy(("az1", "az2"))
    for writes in count(1):
        assert await deployment.interrupt(deployment.ask(DropInstanceRequest(name="db2")), writes)
        if [each.name for each in (await deployment.clusters())["main"].instance if not each.leaving] == [
            "db1"
        ]:
            break
    await deployment.until_serving()
    assert (
        ids(deployment) == [each.name for each in (await deployment.clusters())["main"].instance] == ["db1"]
    )


@simulated
async def test_an_interrupted_clone_is_complete_or_leaves_nothing(world):
    deployment = await world.deploy()
    await deployment.insert("copied")
    request = MakeClusterRequest(name="copy", source="main", with_writer=True)

    async def has_settled() -> bool:
        return await volumes(deployment) in (["main"], ["copy", "main"])

    for writes in count(1):
        await deployment.interrupt(deployment.ask(request), writes)
        await eventually(has_settled)
        if "copy" in await volumes(deployment):
            break
        assert not ids(deployment, "copy")
    assert writes > 3, "some crashes came between the fork and the final name"
    await deployment.until_serving("copy")
    assert deployment.rows("copy") == ["copied"]


@simulated
async def test_a_new_control_plane_completes_an_interrupted_deletion(world):
    deployment = await world.deploy()
    await deployment.clone("copy")
    for writes in count(1):
        assert await deployment.interrupt(deployment.ask(DeleteClusterRequest(name="copy")), writes)
        if not (copy := (await deployment.clusters()).get("copy")) or copy.deleting:
            break
        assert deployment.writer("copy"), "no process stops before the deletion is stored"
    await until_deleted(deployment, "copy")
    assert await volumes(deployment) == ["main"]


@simulated
async def test_a_cluster_is_deleted_when_its_ttl_expires_unless_it_is_protected(world):
    deployment = await world.deploy()
    await deployment.clone("protected", ttl_s=2, deletion_protection=True)
    await deployment.clone("plain", ttl_s=2)
    await deployment.restart_control_plane()
    await until_deleted(deployment, "plain")
    with pytest.raises(Protected):
        await deployment.ask(DeleteClusterRequest(name="protected"))
    assert deployment.writer("protected")

    assert not (await deployment.clusters())["protected"].expires_s

    await deployment.ask(ChangeClusterRequest(name="protected", deletion_protection=False))
    await deployment.clone("later", ttl_s=2)
    await until_deleted(deployment, "later")
    assert deployment.writer("protected")


@simulated
async def test_an_interrupted_backtrack_leaves_the_old_data_or_the_earlier_data(world):
    deployment = await world.deploy()
    await deployment.insert("early")
    await asyncio.sleep(0.1)
    request = BacktrackRequest(time_us=round(1e6 * SimClock().now()))
    await asyncio.sleep(0.1)
    await deployment.insert("late")

    async def has_settled() -> bool:
        return all("+" not in name for name in await volumes(deployment))

    for writes in count(1):
        await deployment.interrupt(deployment.ask(request), writes)
        await eventually(has_settled)
        if len(await volumes(deployment)) > 1:
            break
        assert deployment.rows() == ["early", "late"]
    assert writes > 3, "some crashes came between the fork and the switch"
    await eventually(lambda: deployment.rows() == ["early"])


@simulated
async def test_no_client_writes_the_records_of_the_control_plane(world):
    deployment = await world.deploy()
    settings = Record(key="sixfold:instance-settings/db1", json='{"archive_command": "true"}')
    for request in (
        PutRecordsRequest(record=[settings]),
        ChangeClusterRequest(name="main", record=[settings]),
    ):
        with pytest.raises(InvalidRequest, match="reserved"):
            await deployment.ask(request)


@simulated
async def test_the_gateway_stays_while_the_iam_tokens_of_mysql_need_it(world):
    deployment = await world.deploy()
    await deployment.ask(MakeClusterRequest(name="blog", engine="mysql", options=Options(tokens=True)))
    no_gateway = SetCapacityRequest(cluster="blog", capacity=Capacity(gateway=False))
    with pytest.raises(InvalidRequest, match="IAM authentication needs it"):
        await deployment.ask(no_gateway)
    await deployment.ask(ChangeClusterRequest(name="blog", tokens=False))
    await deployment.ask(no_gateway)
    assert not (await deployment.clusters())["blog"].capacity.gateway
