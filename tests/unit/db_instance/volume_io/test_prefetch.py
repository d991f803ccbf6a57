"""The prefetch of scattered blocks."""

import asyncio
import stat
from collections.abc import Sequence
from pathlib import Path

import pytest

from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.volume_io import prefetch
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.prefetch import prefetch_blocks
from db_instance.volume_io.volume_files import VolumeFiles
from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import World, in_world, page
from volume_client.local import cache
from volume_client.local.cache import LocalCache
from volume_client.local.files import Piece

BLOCK = FILE_NAMES.block_bytes


class SlowDisk(SimCacheFiles):
    """Cache files whose writes take longer than reads from storage."""

    async def write(self, pieces: Sequence[Piece], preloads=()) -> None:
        await asyncio.sleep(1)
        await super().write(pieces, preloads)


@pytest.mark.parametrize("has_cache", [True, False])
def test_exactly_the_named_blocks_reach_the_local_cache(
    tmp_path: Path, has_cache: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cache, "_UNWRITTEN_PAGES_MAX", 128)
    monkeypatch.setattr(prefetch, "READ_PAGES_MAX", 8)

    async def scene(world: World) -> None:
        files = VolumeFiles(await world.open("old"), SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        folder = await files.call(files.tree.names.create, ROOT, b"base", stat.S_IFDIR | 0o700, 0, 0)
        ino = await files.call(files.tree.names.create, folder, b"1", stat.S_IFREG | 0o600, 0, 0)
        await files.call(files.tree.write, ino, 0, 800 * page("row"))
        await files.flush()
        runs = [files.tree.runs_in(ino, number * BLOCK, BLOCK) for number in range(400)]

        volume = await world.open("new")
        local = LocalCache(SlowDisk(world.rng, fault_rate=0.0), 1 << 26 if has_cache else 0)
        volume.use(local)
        await (until_checked(local) if has_cache else asyncio.sleep(1))
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        parts = [range(number * BLOCK, (number + 1) * BLOCK) for number in range(998, -1, -2)]
        await prefetch_blocks(files, dict.fromkeys(("base/1", "base/2", "base", "base/1/3"), parts))
        cached = [number for number, each in enumerate(runs) if all(map(local.has, each))]
        assert cached == (list(range(0, 400, 2)) if has_cache else [])
        assert (volume.traffic()[0] >= 400) == has_cache

    in_world(scene)
