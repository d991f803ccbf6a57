"""Opening and growing a volume of several protection groups."""

import asyncio

import pytest

from storage_node.repair import gossip
from tests.unit.volume_client import volume_world
from tests.unit.volume_client.volume_world import (
    GROUP,
    VOLUME,
    World,
    clients,
    commit,
    in_world,
    page,
    scl,
    soon,
)
from volume.limits import PAGE_SIZE_BYTES
from volume_client import opening, segment_calls
from volume_client.volume import Volume
from volume_client.writing import growth

PER_GROUP = volume_world.SEGMENT_BYTES // PAGE_SIZE_BYTES


async def _written(world: World, groups: int) -> Volume:
    """Open the volume, and write a page in each of this many groups."""
    volume = await world.open("w")
    await volume.grow(groups * PER_GROUP)
    await volume.durable(volume.commit({1 + n * PER_GROUP: page(f"{n}") for n in range(groups)}))
    await asyncio.sleep(0.2)
    return volume


def test_a_new_group_joins_the_open_streams() -> None:
    async def scenario(world: World) -> None:
        volume = await _written(world, 2)
        streams = [node.leases.writers[VOLUME] for node in world.nodes.values()]
        await volume.grow(3 * PER_GROUP)
        lsn = volume.commit({3 * PER_GROUP: page("new")})
        await soon(lambda: list(volume._log.frontier.scl[2].values()) == [lsn] * 6)
        assert [node.leases.writers[VOLUME] for node in world.nodes.values()] == streams
        await volume.close()

    in_world(scenario)


def test_a_large_volume_keeps_one_spare_group(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(growth, "_SPARE_FROM_GROUPS", 2)

    async def scenario(world: World) -> None:
        volume = await _written(world, 2)
        for last, groups in ((2 * PER_GROUP, 3), (2 * PER_GROUP + 1, 4)):
            await volume.durable(volume.commit({last: page("new")}))
            await asyncio.sleep(1)  # in virtual time
            assert volume.size_pages == groups * PER_GROUP
        await volume.close()

    in_world(scenario)


def test_the_successor_of_a_segment_joins_only_a_new_stream() -> None:
    """The old stream may still hold acknowledgements of its predecessor."""

    async def scenario(world: World) -> None:
        volume = await _written(world, 2)
        node = world.nodes["a"]
        stream = node.leases.writers[VOLUME]
        await node.drop_segment(VOLUME, GROUP, 2)
        await world.begin(0, "a")
        await world.tell()
        await world.commit(volume)
        await soon(lambda: scl(volume)["a"] == volume.vdl and GROUP in clients(volume)["a"]._queue.groups)
        assert node.leases.writers[VOLUME] is not stream
        await volume.close()

    in_world(scenario)


def test_a_failed_segment_does_not_interrupt_the_others_of_its_node() -> None:
    async def scenario(world: World) -> None:
        volume = await _written(world, 2)
        node = world.nodes["a"]
        stream = node.leases.writers[VOLUME]
        node.host.segment(VOLUME, 1).condition.fail("for the test")
        await volume.durable(volume.commit({2 * PER_GROUP: page("new")}))
        await asyncio.sleep(7)
        assert clients(volume)["a"]._queue.groups == {GROUP}
        assert node.leases.writers[VOLUME] is stream
        await volume.close()

    in_world(scenario)


def test_opening_may_take_as_long_as_it_makes_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_calls, "_SEGMENTS_PER_CALL", 2)
    monkeypatch.setattr(opening, "_PHASE_S", 0.5)

    async def scenario(world: World) -> None:
        volume = await _written(world, 8)
        await volume.close()
        world.network.faults.latency_s = (0.1, 0.1)
        again = await world.open("w2", alone=False)
        assert again.vdl == volume.vdl
        await again.close()

    in_world(scenario)


def test_lost_requests_are_repeated_in_the_same_epoch() -> None:
    async def scenario(world: World) -> None:
        volume = await _written(world, 2)
        await volume.close()
        world.cut("w2", *"abcd")
        asyncio.get_running_loop().call_later(1, world.network.heal)
        again = await world.open("w2", alone=False)
        assert (again.epoch, again.vdl) == (volume.epoch + 1, volume.vdl)
        await again.close()

    in_world(scenario)


def test_gossip_prefers_the_segment_that_a_recovery_waits_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gossip, "_ASKS_MAX", 2)

    async def scenario(world: World) -> None:
        volume = await _written(world, 4)
        world.cut("a", "w", *"bcdefg")
        await volume.durable(commit(volume))
        await volume.close()
        again = await world.open("w2", alone=False)
        node = world.nodes["a"]
        assert node.gossip._next_request("b")[0][0] is node.host.segment(VOLUME, GROUP)
        await again.close()

    in_world(scenario)
