"""An idle node releases its memory."""

import asyncio

import pytest

from tests.unit.volume_client.volume_world import World, in_world
from volume.limits import MIB


def test_a_segment_flushes_when_its_writer_rests() -> None:
    async def scene(world: World) -> None:
        volume, flusher = await world.open("w1"), next(iter(world.nodes.values())).flusher
        for first in range(1, 1200, 100):
            await volume.durable(
                volume.commit({page: world.rng.randbytes(4096) for page in range(first, first + 100)})
            )
        await asyncio.sleep(2)
        assert flusher.hot_bytes > 4 * MIB
        await asyncio.sleep(10)
        assert flusher.hot_bytes == 0
        await volume.close()

    in_world(scene)


def test_an_idle_node_flushes_many_empty_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage_node.store.flusher._IDLE_FLUSH_RECORDS", 100)

    async def scene(world: World) -> None:
        volume, flusher = await world.open("w1"), world.nodes["a"].flusher
        volume.empty(range(1, 101))
        await asyncio.sleep(10)
        assert flusher.hot_bytes
        await asyncio.sleep(30)
        assert flusher.hot_bytes == 0
        await volume.close()

    in_world(scene)
