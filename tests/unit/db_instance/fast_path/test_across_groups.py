"""The writer's fast path, on a volume with several protection groups."""

import asyncio
from collections import Counter
from functools import partial

import pytest

from db_instance.engines.mysql.files.file_names import FILE_NAMES as MYSQL_NAMES
from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files.file_names import FileNames
from tests.simulation.instance import Instance
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_mount import SimMount
from tests.unit.volume_client import volume_world
from tests.unit.volume_client.volume_world import CONTROL, World, in_world, page
from volume.limits import MIB, PAGE_SIZE_BYTES
from volume_client.volume import Volume, VolumeSettings


async def _writer(
    world: World, file_names: FileNames = FILE_NAMES
) -> tuple[Process, Volume, SimMount, Counter[str]]:
    process, clock, counts = Process("w"), SimClock(), Counter[str]()
    host = world.network.host("w", process)
    instance = Instance("w", CONTROL, host, clock, world.rng, VolumeSettings("az1"))
    volume = await process.spawn(instance.open_volume)
    await process.spawn(lambda: instance.open_files(file_names))
    mount = SimMount(instance.files, process, clock, world.rng, counts, lambda lsn: None, has_fast_path=True)
    return process, volume, mount, counts


def test_commits_near_the_end_of_a_group_take_the_fast_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_world, "SEGMENT_BYTES", 60 * PAGE_SIZE_BYTES)  # less than a window

    async def scenario(world: World) -> None:
        process, volume, mount, counts = await _writer(world)
        ino, blocks = await mount.open("pg_wal/1", MIB), [bytes([n + 1]) * 8192 for n in range(32)]
        for number, block in enumerate(blocks):
            await mount.write(ino, number * 8192, block)
            await mount.sync(ino)
            await asyncio.sleep(0 if number else 1)  # the volume grows for the preallocated pages
        assert await mount.read(ino, 0, 32 * 8192) == b"".join(blocks)
        await process.spawn(volume.close)
        assert counts["fast_commits"] >= 16

    in_world(scenario)


def test_commits_take_the_fast_path_behind_commits_in_a_hundred_other_groups() -> None:
    group_pages = volume_world.SEGMENT_BYTES // PAGE_SIZE_BYTES

    async def scenario(world: World) -> None:
        async def commit_tables(number: int) -> int:
            groups = range(1 + number % 10, 101, 10)
            return volume.commit({group * group_pages + 9: page(str(number)) for group in groups})

        process, volume, mount, counts = await _writer(world)
        ino, behind = await mount.open("pg_wal/1", MIB), 0
        await process.spawn(lambda: volume.grow(101 * group_pages))
        for disk in world.disks.values():
            disk.faults.sync_s = (0.002, 0.002)
        for number in range(30):
            lsn = await process.spawn(partial(commit_tables, number))
            await mount.write(ino, number * 8192, 2 * page(str(number)))
            behind += volume.vdl < lsn
            await mount.sync(ino)
            assert volume.vdl > lsn
        await process.spawn(volume.close)
        assert behind >= 25 and counts["fast_commits"] >= 20

    in_world(scenario)


def test_mysql_takes_the_fast_path_with_its_logs_and_their_inodes_in_three_groups(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(volume_world, "SEGMENT_BYTES", 250 * PAGE_SIZE_BYTES)

    async def scenario(world: World) -> None:
        process, volume, mount, counts = await _writer(world, MYSQL_NAMES)
        await process.spawn(lambda: volume.grow(5000))
        mount._tree.space.size_pages = volume.size_pages
        redo, binlog = await mount.open("#innodb_redo/1", MIB), await mount.open("binlog.1", 0)
        await mount.write(redo, 0, bytes(MIB))
        await mount.sync(redo)
        blocks = [bytes([n + 1]) * 512 for n in range(40)]
        for number, block in enumerate(blocks):
            await mount.write(redo, 16384 + number * 512, block)
            await mount.write(binlog, number * 512, block)
            await mount.sync(binlog)
        await process.spawn(volume.close)
        assert counts["fast_commits"] >= 25 and len(mount._grant.log.end.chains) == 3
        world.network.kill("w")
        process, volume, mount, _ = await _writer(world, MYSQL_NAMES)
        assert await mount.read(redo, 16384, 40 * 512) == await mount.read(binlog, 0, MIB) == b"".join(blocks)
        await process.spawn(volume.close)

    in_world(scenario)
