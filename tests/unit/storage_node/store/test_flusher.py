"""When a segment flushes: an idle node releases its memory, and a busy one writes larger deltas."""

import asyncio

import pytest

from tests.unit.volume_client.volume_world import GROUP, VOLUME, World, in_world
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


@pytest.mark.usefixtures("slow_openings")
def test_deltas_are_twice_as_large_while_many_wait_for_an_image(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage_node.store.flusher._SEGMENT_FLUSH_RECORDS", 20)
    monkeypatch.setattr("storage_node.store.flusher._FLUSH_SHARE_MIN", 1.0)

    async def scene(world: World) -> None:
        volume, node = await world.open("w1"), world.nodes["a"]
        segment = node.host.segment(VOLUME, GROUP)
        for page in range(1, 181):
            node.compactor.on_opening()  # which keeps compaction from its work for some seconds
            await volume.durable(volume.commit({page: world.rng.randbytes(4096)}))
            await asyncio.sleep(0.2)
            await node.flusher.flush_what_is_due()
        assert [info.page_count for info in reversed(segment.layers.layers)] == [20] * 5 + [40] * 2
        await volume.close()

    in_world(scene)
