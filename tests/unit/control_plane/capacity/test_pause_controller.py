"""Auto-pause and resume by the real control plane, in virtual time."""

import asyncio
from itertools import count
from typing import Final

import pytest

from proto.capacity_pb2 import Capacity, SetCapacityRequest, WakeRequest
from proto.clusters_pb2 import ChangeClusterRequest
from proto.control_pb2 import FailoverRequest
from tests.unit.control_plane.simulated_deployment import Deployment, World, eventually, simulated
from volume.errors import InvalidRequest

PAUSE_AFTER_S: Final = 2


async def with_auto_pause(world: World) -> Deployment:
    deployment = await world.deploy(("az1", "az2"))
    await deployment.ask(SetCapacityRequest(capacity=Capacity(min_acu=0, pause_after_s=PAUSE_AFTER_S)))
    return deployment


async def until_paused(deployment: Deployment) -> None:
    await eventually(lambda: not deployment.processes() and deployment.gateway.routes["main"].paused)
    assert (await deployment.clusters())["main"].paused
    assert not deployment.gateway.routes["main"].hold


async def until_postponed(deployment: Deployment, reason: str) -> None:
    """Wait until `status` gives this reason, and check that no instance was stopped."""
    instances = deployment.processes()

    async def is_postponed() -> bool:
        await asyncio.sleep(0.4)
        return (await deployment.status()).capacity.awake_because == reason

    await eventually(is_postponed)
    await asyncio.sleep(0.5)
    assert instances and deployment.processes() == instances
    assert not deployment.gateway.routes["main"].hold


@simulated
async def test_an_idle_cluster_pauses_and_a_client_resumes_it_with_its_data(world):
    deployment = await with_auto_pause(world)
    await deployment.insert("kept")
    await deployment.clone("other")
    await until_paused(deployment)
    assert deployment.writer("other"), "a cluster with a minimum above zero never pauses"

    await deployment.ask(WakeRequest(who="psql"))
    assert deployment.rows() == ["kept"], "the reply waits for the writer"
    await deployment.until_serving()
    assert (await deployment.clusters())["main"].woken_by == "psql"
    assert await deployment.writer_terms() == [("db1", "the first writer")], "a pause is not a failover"
    await until_paused(deployment)


@simulated
async def test_clients_and_background_work_postpone_the_pause(world):
    deployment = await with_auto_pause(world)
    gateway = deployment.gateway
    gateway.sessions["main"] = {"sessions": 1, "in_use": True}
    await gateway.report()
    await asyncio.sleep(PAUSE_AFTER_S + 1)
    await until_postponed(deployment, "clients are using it")

    deployment.writer().busy_with = "a vacuum"
    gateway.sessions["main"] = {"sessions": 1}
    await gateway.report()
    await asyncio.sleep(PAUSE_AFTER_S + 1)
    await until_postponed(deployment, "db1 is busy with a vacuum")
    assert not gateway.holds_seen, "no client was held in vain"

    deployment.writer().busy_with = ""
    await until_paused(deployment)


@simulated
async def test_the_final_checks_abort_a_pause_and_release_the_clients(world):
    deployment = await with_auto_pause(world)
    gateway = deployment.gateway
    gateway.sessions["main"] = {"sessions": 1, "connected": 1, "pinned": 1}
    await until_postponed(deployment, "a session is pinned")

    gateway.sessions.clear()
    deployment.writer().direct_sessions = 1
    await until_postponed(deployment, "a session bypasses the gateway")

    deployment.writer().direct_sessions = 0
    gateway.confirms_holds = False
    await until_postponed(deployment, "a gateway is not responding")


@simulated
async def test_a_client_that_arrives_during_the_hold_aborts_the_pause(world):
    deployment = await with_auto_pause(world)
    instances, wakes = deployment.processes(), []
    deployment.gateway.on_hold = lambda: wakes.append(asyncio.create_task(deployment.ask(WakeRequest())))
    await eventually(lambda: wakes)
    await wakes[0]
    assert deployment.processes() == instances
    assert not (await deployment.clusters())["main"].paused_s


@simulated
async def test_an_operation_resumes_a_paused_cluster_but_not_a_stopped_one(world):
    deployment = await with_auto_pause(world)
    await until_paused(deployment)
    assert (await deployment.ask(FailoverRequest())).writer == "db2"
    assert (await deployment.clusters())["main"].woken_by == "a failover"

    await until_paused(deployment)
    await deployment.ask(ChangeClusterRequest(name="main", stopped=True))
    with pytest.raises(InvalidRequest, match="main is stopped"):
        await deployment.ask(WakeRequest())
    assert not deployment.processes()


@simulated
async def test_a_new_control_plane_completes_an_interrupted_pause_and_resume(world):
    deployment = await with_auto_pause(world)
    await deployment.insert("kept")
    await eventually(lambda: deployment.gateway.holds_seen)
    await deployment.restart_control_plane()
    await eventually(lambda: not deployment.gateway.routes["main"].hold)
    assert deployment.writer(), "a pause that was not stored is forgotten, and its hold is released"

    holds = len(deployment.gateway.holds_seen)
    await eventually(lambda: len(deployment.gateway.holds_seen) > holds)
    assert await deployment.interrupt(until_paused(deployment), after_writes=1)
    assert (await deployment.clusters())["main"].paused
    await until_paused(deployment)

    for writes in count(1):
        assert await deployment.interrupt(deployment.ask(WakeRequest()), after_writes=writes)
        if not (await deployment.clusters())["main"].paused:
            break
    await deployment.until_serving()
    assert deployment.rows() == ["kept"]
