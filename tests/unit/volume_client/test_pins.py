"""A pinned read point stays readable until it is released, whatever happens to writers and storage nodes."""

import asyncio
import gc

import pytest

from storage_node.layers.coverage import NEWEST
from tests.harness.direct_reads import DirectReads
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import GROUP, ONE, VOLUME, World, in_world, page
from volume.errors import LsnCollected, VolumeError
from volume.ids import Lsn
from volume.limits import CALL_TIMEOUT_S, PIN_S
from volume.read_point import ReadPoint
from volume_client.pins import LIFETIME_S_MIN, Pin
from volume_client.volume import Volume


async def _write(world: World, volume: Volume, commits: int = 40) -> None:
    """Write several layers to a volume that keeps no history."""
    for count in range(commits):
        await volume.durable(volume.commit({ONE: page(f"later {count}")}))
        for node in world.nodes.values():
            node.retention.set_window(VOLUME, NEWEST)
            for segment in node.host.segments.values():
                await segment.flush()
        await asyncio.sleep(0.5)


async def _can_read(world: World, point: ReadPoint, content: bytes) -> int:
    """How many segments still have the page as it was then."""
    _, host = world.control_of("somebody")
    reads, count = DirectReads(host, VOLUME, timeline_epoch=point.timeline_epoch), 0
    for name in "abcdef":
        try:
            ((_, found),) = await reads.read_pages(
                f"{name}:1", GROUP, point.lsn, point.group_ends[GROUP], [ONE]
            )
        except VolumeError:
            continue
        assert found == content
        count += 1
    await reads.close()
    return count


async def _pin(world: World, holder: str, lsn: Lsn) -> Pin:
    control, _ = world.control_of(holder)
    return await Pin.take(control, SimClock(), holder, lsn)


def test_a_pinned_read_point_survives_new_writers_and_node_restarts() -> None:
    async def scene(world: World) -> None:
        await asyncio.sleep(PIN_S)
        first = await world.open("w1")
        await first.durable(first.commit({ONE: page("then")}))
        point = first.read_point()
        pin = await _pin(world, "r1", point.lsn)
        await _write(world, first)
        await first.close()
        second = await world.open("w2")
        for name in "abcdef":
            await world.nodes[name].stop()
            world.network.kill(name)
            await world.start_node(name, "az1")
            await _write(world, second, 20)
        await asyncio.sleep(PIN_S)
        await _write(world, second)
        assert await _can_read(world, point, page("then")) >= 5
        assert not pin.lost.done()

        await pin.release()
        await _write(world, second)
        assert await _can_read(world, point, page("then")) == 0
        with pytest.raises(LsnCollected):
            await _pin(world, "r1", point.lsn)
        await second.close()

    in_world(scene)


def test_a_pin_is_overdue_only_if_it_is_old_and_keeps_layers() -> None:
    async def scene(world: World) -> None:
        await asyncio.sleep(PIN_S)
        volume = await world.open("w")
        await world.commit(volume)
        old = await _pin(world, "r1", volume.vdl)
        await _write(world, volume)
        current = await _pin(world, "r2", volume.vdl)
        await volume.close()
        await asyncio.sleep(PIN_S)
        assert not old.overdue_s
        await asyncio.sleep(LIFETIME_S_MIN)
        assert old.overdue_s and not current.overdue_s
        await asyncio.gather(old.release(), current.release())

    in_world(scene)


def test_a_pin_that_cannot_be_renewed_is_lost() -> None:
    async def scene(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        pin = await _pin(world, "r1", volume.vdl)
        world.cut("r1", "a", "b", "c")
        await asyncio.sleep(PIN_S / 2)
        assert not pin.lost.done()
        await asyncio.sleep(PIN_S)
        assert pin.lost.done()
        await pin.release()
        await volume.close()

    in_world(scene)


def test_a_pin_is_released_soon_though_a_zone_is_unreachable() -> None:
    async def scene(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        pin = await _pin(world, "r1", volume.vdl)
        world.cut("r1", "a", "b")
        async with asyncio.timeout(1):
            await pin.release()
        await volume.close()

    in_world(scene)


def test_storage_responds_although_some_nodes_are_unreachable() -> None:
    """Their errors arrive after the first response, and the simulation's event loop fails on unretrieved
    exceptions.
    """

    async def scene(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        pin = await _pin(world, "r1", volume.vdl)
        world.cut("r1", "a", "b")
        await pin.hear()
        await asyncio.sleep(2 * CALL_TIMEOUT_S)
        gc.collect()
        await pin.release()
        await volume.close()

    in_world(scene)
