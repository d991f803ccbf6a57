"""A read snapshot of a volume, while writers continue."""

import asyncio
from collections.abc import Callable

import pytest

from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import ONE, World, in_world, members, page, soon
from volume.errors import LsnCollected
from volume.ids import PageNumber
from volume.limits import MIB, PIN_S
from volume.page import ZERO_PAGE
from volume.read_point import ReadPoint
from volume_client.view import ReadSnapshot
from volume_client.volume import Volume

FAR = PageNumber(5000)


async def view(world: World, at: ReadPoint, instance: str = "r") -> ReadSnapshot:
    control, _ = world.control_of(instance)
    return await ReadSnapshot.open(control, SimClock(), world.rng, at, "az2", 64 * MIB)


def test_a_read_snapshot_does_not_change_when_the_volume_does() -> None:
    async def scenario(world: World) -> None:
        first = await world.open("w1")
        await first.grow(5000)
        await first.durable(first.commit({ONE: page("then"), FAR: page("far")}))
        at = first.read_point()
        lsn = first.commit({ONE: page("later")})
        seen = await view(world, at)
        assert seen.size_pages == first.size_pages
        assert await seen.read([FAR]) == [page("far")]
        assert seen.get(FAR) == page("far")
        await first.durable(lsn)
        second = await world.open("w2")
        await second.durable(second.commit({ONE: page("another writer's"), FAR: page("near")}))
        assert await seen.read([ONE, PageNumber(2), FAR]) == [page("then"), ZERO_PAGE, page("far")]
        assert await second.read([ONE]) == [page("another writer's")]
        assert not second.fenced.done()
        for each in (first, second, seen):
            await each.close()

    in_world(scenario)


def test_a_closed_read_snapshot_frees_its_cache_while_it_is_still_referenced() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await volume.grow(5000)
        pages = [PageNumber(number) for number in range(1, 301)]
        await volume.durable(volume.commit({number: page(str(number)) for number in pages}))
        seen = await view(world, volume.read_point())
        await seen.read(pages[:100])
        scanned = asyncio.Event()
        seen.runs.prefetch([range(101, 301)], keep=False, then=scanned.set)
        await scanned.wait()
        assert sorted(seen.pages_in_memory()) == pages
        await seen.close()
        assert seen.pages_in_memory() == []
        await volume.close()

    in_world(scenario)


async def _until_collected(world: World, volume: Volume, until: Callable[[], bool]) -> None:
    """Commit until storage has collected all history that it may."""
    while not until():
        for _ in range(3):
            await world.commit(volume)
        for node in world.nodes.values():
            for segment in node.host.segments.values():
                await segment.flush()
        await asyncio.sleep(PIN_S / 5)


def _is_kept(world: World, at: ReadPoint) -> bool:
    return any(
        segment.layers.retains(at.lsn)
        for node in world.nodes.values()
        for segment in node.host.segments.values()
    )


def test_storage_keeps_what_a_read_snapshot_needs_as_long_as_it_is_open() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        for node in world.nodes.values():
            node.retention.set_window(1, 2**63 - 1)
        await volume.durable(volume.commit({ONE: page("then")}))
        at, late = volume.read_point(), volume.read_point()
        seen = await view(world, at)
        began = asyncio.get_running_loop().time()
        await _until_collected(world, volume, lambda: asyncio.get_running_loop().time() > began + 3 * PIN_S)
        assert await seen.read([ONE]) == [page("then")]
        await seen.close()
        await _until_collected(world, volume, lambda: not _is_kept(world, at))
        with pytest.raises(LsnCollected):
            await view(world, late)
        await volume.close()

    in_world(scenario)


def test_a_read_snapshot_whose_pages_are_gone_says_so() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        for node in world.nodes.values():
            node.retention.set_window(1, 2**63 - 1)
        await volume.durable(volume.commit({ONE: page("then")}))
        seen = await view(world, volume.read_point())
        world.cut("r", *"abcdef", "control")
        assert not seen.ended.done()
        await asyncio.sleep(2 * PIN_S)
        assert isinstance(seen.ended.result(), LsnCollected)
        with pytest.raises(LsnCollected):
            await seen.read([ONE])
        await seen.close()
        await volume.close()

    in_world(scenario)


def test_a_read_snapshot_finds_segments_that_have_moved() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await volume.durable(volume.commit({ONE: page("then")}))
        seen = await view(world, volume.read_point())
        await world.begin(5, "g")
        await world.tell()
        await soon(
            lambda: volume._log.frontier.scl[0].get("g") == volume.vdl and members(volume).epoch == 2, 15
        )
        await world.end(5)
        await world.tell()
        world.cut("r", *"abcdef")
        assert await seen.read([ONE]) == [page("then")]
        await seen.close()
        await volume.close()

    in_world(scenario)
