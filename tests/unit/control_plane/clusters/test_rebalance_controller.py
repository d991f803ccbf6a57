"""Instance moves by the real control plane when machines join and leave, in virtual time.

The harness checks throughout that no instance runs on two machines at once.
"""

import asyncio

from proto.machines_pb2 import LeaveRequest
from tests.unit.control_plane.simulated_deployment import Deployment, World, eventually, simulated


def placement(deployment: Deployment, cluster: str = "main") -> dict[str, str]:
    """Return the machine of each instance that serves."""
    return {each.id: each.machine for each in deployment.processes(cluster) if each.serves}


async def with_clone_on_m2(world: World) -> Deployment:
    """Deploy two machines in one zone. The clone `solo` has its only instance on m2."""
    deployment = await world.deploy(("az1", "az1"), second_zone="az1")
    await deployment.insert("kept")
    deployment.start_machine("m2")
    await eventually(lambda: "m2" in placement(deployment).values())
    await deployment.clone("solo")
    assert placement(deployment, "solo") == {"solo-db1": "m2"}
    return deployment


@simulated
async def test_readers_move_one_at_a_time_to_the_machine_that_joins_their_zone(world):
    deployment = await world.deploy(("az1", "az2", "az2"), second_zone="az2")
    writer, serving = deployment.writer(), []
    world.invariants.append(lambda: serving.append(len(placement(deployment))))
    deployment.start_machine("m2")
    await eventually(lambda: placement(deployment) == {"db1": "m1", "db2": "m2", "db3": "m2"})
    assert min(serving) == 2
    assert deployment.writer() is writer


@simulated
async def test_a_writer_switches_over_before_it_moves(world):
    deployment = await world.deploy(("az2", "az1"), second_zone="az2")
    await deployment.insert("kept")
    deployment.start_machine("m2")
    await eventually(lambda: placement(deployment) == {"db1": "m2", "db2": "m1"})
    assert (await deployment.writer_terms())[1:] == [("db2", "its machine changes")]
    assert deployment.rows() == ["kept"]


@simulated
async def test_a_new_control_plane_continues_a_move_after_each_step(world):
    deployment = await world.deploy(("az2", "az1"), second_zone="az2")
    deployment.start_machine("m2")

    def has_moved() -> bool:
        return placement(deployment) == {"db1": "m2", "db2": "m1"}

    while await deployment.interrupt(eventually(has_moved), after_writes=1):
        pass
    await deployment.until_serving()
    assert (await deployment.writer_terms())[1:] == [("db2", "its machine changes")]


@simulated
async def test_a_new_control_plane_moves_a_stopped_writer_without_delay(world):
    deployment = await with_clone_on_m2(world)
    await deployment.ask(LeaveRequest(machine="m2"))
    await eventually(lambda: "solo-db1" in deployment.agents["m2"].stopping)
    await deployment.crash_control_plane()
    await eventually(lambda: not deployment.processes("solo"))
    await deployment.start_control_plane()
    await eventually(lambda: placement(deployment, "solo") == {"solo-db1": "m1"})
    assert deployment.rows("solo") == ["kept"]


@simulated
async def test_an_instance_stays_on_an_unreachable_machine_until_that_is_declared_lost(world):
    deployment = await world.deploy(second_zone="az1")
    deployment.start_machine("m2")
    await eventually(lambda: placement(deployment) == {"db1": "m1", "db2": "m2"})
    world.network.cut(deployment.agents["m2"].address, deployment.control)
    await deployment.ask(LeaveRequest(machine="m2"))
    await asyncio.sleep(6)
    assert placement(deployment) == {"db1": "m1", "db2": "m2"}

    await deployment.agents["m2"].crash()
    await deployment.ask(LeaveRequest(machine="m2", lost=True))
    await eventually(lambda: placement(deployment) == {"db1": "m1", "db2": "m1"})
