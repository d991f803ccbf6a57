"""Pages beyond 32 bits, which storage knows only by their index in the group."""

import random

import pytest

from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client import volume_world
from tests.unit.volume_client.volume_world import World, in_world, page
from volume.ids import WIDE_FIRST, group_of, page_base
from volume.limits import MIB, PAGE_SIZE_BYTES, SEGMENT_BYTES_MAX, SEGMENT_SIZE_BYTES, VOLUME_BYTES_MAX
from volume_client import native_pages
from volume_client.local.cache import LocalCache
from volume_client.view import ReadSnapshot
from volume_client.writing import commit_framing

TOP = VOLUME_BYTES_MAX // PAGE_SIZE_BYTES - 1
PER_GROUP = SEGMENT_BYTES_MAX // PAGE_SIZE_BYTES
PAGES = [7, WIDE_FIRST + 1, PER_GROUP, PER_GROUP + 1, PER_GROUP + 7, 2**32 + 7, 2 * PER_GROUP, TOP - 1, TOP]


@pytest.mark.parametrize("size", [MIB, SEGMENT_SIZE_BYTES, 2**43 - 4096, 2**43, SEGMENT_BYTES_MAX])
def test_stored_numbers_have_32_bits_and_stay_the_same_below_8_tib(size: int) -> None:
    per_group = size // PAGE_SIZE_BYTES
    for number in (1, WIDE_FIRST - 1, WIDE_FIRST, WIDE_FIRST + 1, 2**32, 2**32 + per_group, TOP):
        group = group_of(number, per_group)
        base = page_base(group, per_group)
        assert 0 < group * per_group + 1 - base <= (group + 1) * per_group - base < 2**32
        assert number >= WIDE_FIRST or base == 0


@pytest.mark.parametrize("is_native", [True, False])
def test_writers_views_and_the_local_cache_tell_high_pages_apart(
    monkeypatch: pytest.MonkeyPatch, is_native: bool
) -> None:
    monkeypatch.setattr(volume_world, "SEGMENT_BYTES", SEGMENT_BYTES_MAX)
    if not is_native:
        monkeypatch.setattr(native_pages, "native", None)
        monkeypatch.setattr(commit_framing, "frame_pages", None)
    old = {number: page(f"old {number}") for number in PAGES}
    new = old | {TOP: page(f"new {TOP}")}
    files = SimCacheFiles(random.Random(1), fault_rate=0.0)

    async def read_with_cache(world: World) -> tuple[list[bytes], int]:
        volume, cache = await world.open("w", cache_bytes=0, alone=False), LocalCache(files, MIB)
        volume.use(cache)
        await until_checked(cache)
        found = (await volume.read([TOP - 1, TOP]), cache.hits)
        await volume.close()
        await cache.close()
        return found

    async def scene(world: World) -> None:
        first = await world.open("first", alone=False)
        await first.grow(TOP)
        await first.durable(first.commit(old))
        view = await ReadSnapshot.open(
            world.control_of("r")[0], SimClock(), world.rng, first.read_point(), "az1", 0
        )
        await first.close()
        assert await read_with_cache(world) == ([old[TOP - 1], old[TOP]], 0)

        second = await world.open("second", alone=False)
        assert await second.read(PAGES) == list(old.values())
        await second.durable(second.commit(new))
        await second.close()
        assert await read_with_cache(world) == ([old[TOP - 1], new[TOP]], 1)
        assert await view.read(PAGES) == list(old.values())
        await view.close()

    in_world(scene)
