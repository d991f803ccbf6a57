"""A read requires only the last-written LSN of its pages, so a segment that is behind serves exactly those that it has."""

import asyncio

import pytest

from storage_node.store.segment_reads import read_pages
from tests.unit.volume_client.volume_world import GROUP, ONE, World, in_world, page
from volume.errors import NotYetComplete
from volume.ids import PageNumber
from volume_client.volume import Volume

_TWO = PageNumber(2)


async def _writer_that_a_node_does_not_hear(world: World) -> Volume:
    volume = await world.open("w", cache_bytes=0)
    await volume.durable(volume.commit({ONE: page("old"), _TWO: page("old")}))
    await asyncio.sleep(1)
    await _evict_all(volume)
    world.cut("a", "w", *"bcdef")
    return volume


async def _evict_all(volume: Volume) -> None:
    for first in (100, 200):
        await volume.read([PageNumber(each) for each in range(first, first + 20)])
    assert volume.get(ONE) is None


def _read_from_that_node(world: World, volume: Volume, number: PageNumber) -> bytes:
    (segment,) = world.nodes["a"].host.segments.values()
    wanted = volume._reads._group_read(GROUP, [number])
    return read_pages(segment, [number], wanted.read_lsn, wanted.required).unpack([number])[0][1]


def test_a_segment_that_is_behind_serves_a_page_that_has_not_changed() -> None:
    async def scenario(world: World) -> None:
        volume = await _writer_that_a_node_does_not_hear(world)
        await world.commit(volume)
        assert _read_from_that_node(world, volume, _TWO) == page("old")
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize("changed_page", ["cached", "evicted", "emptied"])
def test_a_segment_that_is_behind_refuses_a_page_that_has_changed(changed_page: str) -> None:
    async def scenario(world: World) -> None:
        volume = await _writer_that_a_node_does_not_hear(world)
        if changed_page == "emptied":
            volume.empty([ONE])
            await volume.durable(volume.last_lsn)
        else:
            await world.commit(volume)
        if changed_page == "evicted":
            await _evict_all(volume)
        with pytest.raises(NotYetComplete):
            _read_from_that_node(world, volume, ONE)
        await volume.close()

    in_world(scenario)
