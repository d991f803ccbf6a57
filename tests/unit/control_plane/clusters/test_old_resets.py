"""A clone keeps the volumes of a limited number of resets."""

import asyncio

import pytest

from control_plane.state.clusters import clones
from proto import clusters_pb2, control_pb2
from tests.simulation.sim_clock import SimClock
from tests.unit.control_plane.simulated_deployment import eventually, simulated
from volume.errors import LsnCollected


@simulated
async def test_the_times_of_a_deleted_volume_are_refused_and_later_ones_restored(world, monkeypatch):
    monkeypatch.setattr(clones, "EARLIER_VOLUMES_MAX", 2)
    deployment, times_us = await world.deploy(), []
    await deployment.clone("dev")
    for number in range(4):
        await deployment.insert(f"row {number}", "dev")
        times_us.append(round(1e6 * SimClock().now()))
        await deployment.ask(clusters_pb2.ResetClusterRequest(name="dev"))
        await eventually(lambda: deployment.rows("dev") == [])
        await deployment.until_serving("dev")
        await asyncio.sleep(1.0)  # earlier volumes are named by the second
    for time_us in times_us[:2]:
        with pytest.raises(LsnCollected, match="earliest restorable time of dev"):
            await deployment.ask(control_pb2.BacktrackRequest(cluster="dev", time_us=time_us))
    await deployment.ask(control_pb2.BacktrackRequest(cluster="dev", time_us=times_us[2]))
    await eventually(lambda: deployment.rows("dev") == ["row 2"])


@simulated
async def test_a_backtrack_works_in_the_second_of_a_reset(world):
    deployment = await world.deploy()
    await deployment.clone("dev")
    await deployment.insert("row", "dev")
    await asyncio.sleep(1.05 - SimClock().now() % 1)
    time_us = round(1e6 * SimClock().now())
    await deployment.ask(clusters_pb2.ResetClusterRequest(name="dev"))
    await deployment.ask(control_pb2.BacktrackRequest(cluster="dev", time_us=time_us))
    await eventually(lambda: deployment.rows("dev") == ["row"])
