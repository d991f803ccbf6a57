"""Which storage nodes get a commit, and when. Time is virtual."""

import asyncio

import pytest

from tests.unit.volume_client.volume_world import GROUP, VOLUME, World, in_world, page
from volume.ids import PageNumber
from volume_client.volume import Volume
from volume_client.writing.fast_log import QUICK_COMMIT_S
from volume_client.writing.thrifty_quorum import BATCH_S, HEDGE_S

LATENCY_S = 0.0002


def holders(world: World, volume: Volume) -> list[str]:
    """The nodes that have the last commit."""
    return [
        name
        for name in "abcdef"
        if world.nodes[name].host.segment(VOLUME, GROUP).chain.scl >= volume.last_lsn
    ]


async def idle_volume(world: World) -> Volume:
    world.network.faults.latency_s = (LATENCY_S / 2, LATENCY_S)
    for disk in world.disks.values():
        disk.faults.sync_s = (0.0, 0.0)
    volume = await world.open("w")
    await world.commit(volume)
    await asyncio.sleep(1.1 - asyncio.get_running_loop().time() % 0.25)  # between two heartbeats
    return volume


def test_a_lone_commit_goes_to_six_nodes_and_the_next_ones_to_four_at_first() -> None:
    async def work(world: World) -> None:
        volume = await idle_volume(world)
        await world.commit(volume)
        await asyncio.sleep(2 * LATENCY_S)
        assert len(holders(world, volume)) == 6
        for _ in range(10):
            await world.commit(volume)
        await asyncio.sleep(HEDGE_S * 2)
        four = holders(world, volume)
        assert len(four) == 4
        batches = {name: world.nodes[name].host.batches for name in "abcdef" if name not in four}
        await asyncio.sleep(BATCH_S)
        assert len(holders(world, volume)) == 6
        assert all(world.nodes[name].host.batches == before + 1 for name, before in batches.items())
        await volume.close()

    in_world(work)


def test_a_large_commit_goes_to_all_nodes_behind_the_deferred_ones() -> None:
    async def work(world: World) -> None:
        volume = await idle_volume(world)
        for _ in range(3):
            await world.commit(volume)
        pages = {PageNumber(number): world.rng.randbytes(len(page(""))) for number in range(2, 30)}
        await volume.durable(volume.commit(pages))
        await asyncio.sleep(4 * LATENCY_S)
        assert len(holders(world, volume)) == 6
        await asyncio.sleep(BATCH_S)
        assert volume.fast_log.is_open, "empty queues were taken for an idle period"
        await asyncio.sleep(BATCH_S)
        assert not volume.fast_log.is_open
        await volume.close()

    in_world(work)


@pytest.mark.parametrize("silent", [1, 2])
def test_silent_nodes_among_the_four_delay_one_commit_by_the_hedge(silent: int) -> None:
    async def work(world: World) -> None:
        volume, loop, took = await idle_volume(world), asyncio.get_running_loop(), []
        for _ in range(2):
            await world.commit(volume)
        world.cut("w", *holders(world, volume)[:silent])
        for _ in range(500):
            began = loop.time()
            await world.commit(volume)
            took.append(loop.time() - began)
        assert HEDGE_S <= took[0] < HEDGE_S + 5 * LATENCY_S
        assert max(took[1:]) < 5 * LATENCY_S
        await volume.close()

    in_world(work)


@pytest.mark.parametrize("sync_s", [1.5 * HEDGE_S, 1.2 * QUICK_COMMIT_S])
def test_commits_that_are_all_slow_are_not_hedged_and_keep_the_fast_path(sync_s):
    async def work(world):
        volume, hedges = await idle_volume(world), []
        for disk in world.disks.values():
            disk.faults.sync_s = (sync_s, sync_s)
        for _ in range(100):
            await world.commit(volume)
            hedges.append(volume._nodes.quorum.hedges)
        assert hedges[-1] == hedges[20]
        assert bool(volume.fast_log.grant([GROUP]).blocking_s) == (sync_s < QUICK_COMMIT_S)
        await volume.close()

    in_world(work)
