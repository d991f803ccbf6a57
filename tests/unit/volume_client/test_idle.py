"""What an idle volume leaves running."""

import asyncio

from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import ONE, World, in_world
from volume_client.view import ReadSnapshot


def test_an_unused_read_stream_is_closed_and_the_next_read_opens_another():
    async def scenario(world: World):
        volume = await world.open("w")
        await world.commit(volume)
        control, _ = world.control_of("r")
        view = await ReadSnapshot.open(control, SimClock(), world.rng, volume.read_point(), "az2", 0)

        def streams():
            return [each for each in world.network._connections if each.client.name == "r"]

        pages = await view.read([ONE])
        assert streams()
        await asyncio.sleep(70)
        assert not streams()
        assert await view.read([ONE]) == pages
        await view.close()
        await volume.close()

    in_world(scenario)


def test_nodes_are_idle_beside_an_idle_writer_and_gossip_as_soon_as_log_arrives():
    async def scenario(world: World):
        volume = await world.open("w")
        await world.commit(volume)
        members = [node for node in world.nodes.values() if node.host.segments]
        await asyncio.sleep(60)
        assert all(node.host.is_idle for node in members)
        for node in members:
            node.gossip._made_progress = None
        await world.commit(volume)
        await asyncio.sleep(0.5)
        assert not any(node.host.is_idle or node.gossip._made_progress is None for node in members)
        await volume.close()

    in_world(scenario)
