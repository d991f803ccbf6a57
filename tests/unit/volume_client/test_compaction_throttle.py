"""A writer slows its bulk writes down while no write quorum of nodes keeps up with compaction."""

import asyncio

import pytest

from storage_node.compaction import constants
from tests.unit.volume_client.volume_world import GROUP, VOLUME, World, in_world, soon


@pytest.mark.parametrize(("behind", "is_throttled"), [("ab", False), ("abc", True)])
@pytest.mark.usefixtures("slow_openings")
def test_the_throttle_follows_the_backlog(monkeypatch, behind, is_throttled):
    monkeypatch.setattr(constants, "DELTAS", constants.Bound(32.1, 32.2, 282))  # the 33rd delta throttles

    async def delay_s(volume):
        began_s = asyncio.get_running_loop().time()
        await volume.room()
        return asyncio.get_running_loop().time() - began_s

    async def scene(world: World):
        volume = await world.open("w")
        nodes = [world.nodes[name] for name in behind]
        for _ in range(33):
            await world.commit(volume)
            await asyncio.sleep(0.1)
            for node in nodes:
                node.compactor.on_opening()  # which keeps compaction from its work for some seconds
                await node.flusher.flush(node.host.segment(VOLUME, GROUP))
        await soon(lambda: all(volume._nodes.clients[name].throttle_level for name in behind), 8.0)
        assert (volume.status.throttle_level > 0, await delay_s(volume) > 0) == (is_throttled, is_throttled)
        await world.commit(volume)
        await soon(lambda: not any(client.throttle_level for client in volume._nodes.clients.values()), 60.0)
        assert nodes[0].host.segment(VOLUME, GROUP).layers.backlog.deltas < 8
        assert await delay_s(volume) == 0

    in_world(scene)
