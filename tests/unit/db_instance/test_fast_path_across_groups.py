"""The writer's fast path, with a log file that spans several protection groups."""

import asyncio
from collections import Counter

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from tests.simulation.instance import Instance
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_mount import SimMount
from tests.unit.volume_client import volume_world
from tests.unit.volume_client.volume_world import CONTROL, World, in_world
from volume.limits import MIB, PAGE_SIZE_BYTES
from volume_client.volume import VolumeSettings


def test_commits_near_the_end_of_a_group_take_the_fast_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_world, "SEGMENT_BYTES", 60 * PAGE_SIZE_BYTES)  # less than a window

    async def scenario(world: World) -> None:
        process, clock, counts = Process("w"), SimClock(), Counter[str]()
        host = world.network.host("w", process)
        instance = Instance("w", CONTROL, host, clock, world.rng, VolumeSettings("az1"))
        volume = await process.spawn(instance.open_volume)
        await process.spawn(lambda: instance.open_files(FILE_NAMES))
        mount = SimMount(
            instance.files, process, clock, world.rng, counts, lambda lsn: None, has_fast_path=True
        )
        ino, blocks = await mount.open("pg_wal/1", MIB), [bytes([n + 1]) * 8192 for n in range(32)]
        for number, block in enumerate(blocks):
            await mount.write(ino, number * 8192, block)
            await mount.sync(ino)
            await asyncio.sleep(0 if number else 1)  # the volume grows for the preallocated pages
        assert await mount.read(ino, 0, 32 * 8192) == b"".join(blocks)
        await process.spawn(volume.close)
        assert counts["fast_commits"] >= 16

    in_world(scenario)
