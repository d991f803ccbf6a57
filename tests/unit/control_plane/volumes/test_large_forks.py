"""A fork that needs longer than any single deadline."""

import asyncio

import pytest

from control_plane.probes import request_queues
from control_plane.volumes import forks
from tests.unit.volume_client.volume_world import ONE, World, in_world


def test_a_fork_may_take_as_long_as_it_makes_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forks, "_CREATE_TIMEOUT_S", 1.5)
    monkeypatch.setattr(request_queues, "IN_FLIGHT_MAX", 1)

    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await volume.grow(12 * volume.size_pages)
        await world.commit(volume)
        await asyncio.sleep(0.1)
        for disk in world.disks.values():
            disk.faults.sync_s = (0.1, 0.1)
        await world.forks.fork("main", "copy")
        copy = await world.open("c", "copy", alone=False)
        assert await copy.read([ONE]) == [world.pages[volume.vdl]]
        await copy.close()
        await volume.close()

    in_world(scenario)
