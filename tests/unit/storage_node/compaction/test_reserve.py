"""While images use a disk's reserve, writers slow down. Tables stop growing only if the space does not return."""

import asyncio

import pytest

from storage_node.compaction import constants
from storage_node.compaction.reserve import Reserve, ReserveState
from tests.unit.volume_client.volume_world import GROUP, VOLUME, World, in_world, soon
from volume.limits import RESERVE_BYTES

LOW = RESERVE_BYTES - 1


@pytest.mark.parametrize(
    ("now_s", "log_bytes", "state"),
    [
        (1, 1, ReserveState.COMPACTING),
        (constants.COMPACTING_S, 1, ReserveState.FULL),
        (1, constants.RESERVE_LOG_BYTES_MAX, ReserveState.FULL),
    ],
)
def test_time_and_log_limit_the_use_of_the_reserve(now_s, log_bytes, state):
    reserve, earlier_bytes = Reserve(), 5 * constants.RESERVE_LOG_BYTES_MAX
    reserve.update(0, RESERVE_BYTES, earlier_bytes)
    reserve.on_image_written(0)
    reserve.update(now_s, LOW, earlier_bytes + log_bytes)
    assert reserve.state is state


def test_a_full_disk_stays_full_until_it_has_space():
    reserve = Reserve()
    reserve.update(0, LOW, 0)
    reserve.on_image_written(1)
    reserve.update(1, LOW, 0)
    assert reserve.state is ReserveState.FULL
    reserve.update(2, RESERVE_BYTES, 0)
    assert reserve.state is ReserveState.UNUSED


@pytest.mark.parametrize("space_returns", [True, False])
def test_the_writer_slows_down_before_its_tables_stop_growing(monkeypatch, space_returns):
    monkeypatch.setattr(constants, "SYNC_BYTES", 0)  # a small image counts as a large one

    async def scene(world: World):
        volume = await world.open("w")
        segments = [world.nodes[name].host.segment(VOLUME, GROUP) for name in "abcdef"]
        for _ in range(5):
            await world.commit(volume)
            await asyncio.sleep(1)
            for segment in segments:
                await segment.flush()
        await soon(lambda: all(any(it.kind == "image" for it in each.layers.layers) for each in segments), 60)
        for disk in world.disks.values():
            disk._capacity = LOW
        await soon(lambda: volume.is_throttled)
        assert volume.status.throttle_level > 0
        assert not volume.lacks_room
        if space_returns:
            for disk in world.disks.values():
                disk._capacity = 10 * RESERVE_BYTES
        await soon(
            lambda: not volume.is_throttled and volume.lacks_room != space_returns, 2 * constants.COMPACTING_S
        )
        await world.commit(volume)

    in_world(scene)
