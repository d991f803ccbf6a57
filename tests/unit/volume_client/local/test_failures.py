"""Whatever happens to the local cache, reads and commits continue, and the cache says why it has paused."""

import asyncio
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from db_instance.overlay.location import choose_overlay_folder
from tests.simulation.sim_cache import SimCacheFiles, until_checked
from tests.unit.volume_client.volume_world import World, in_world, page, soon
from volume.limits import LOCAL_CACHE_BYTES, MIB
from volume_client.local import cache as cache_module
from volume_client.local.cache import CacheState, LocalCache
from volume_client.local.files import CacheDirectory
from volume_client.local.index import CacheIndex
from volume_client.local.size import default_bytes_in

PAGES = list(range(1, 11))

_HOLD = """
import asyncio, pathlib, sys
from volume_client.local.files import CacheDirectory
asyncio.run(CacheDirectory(pathlib.Path(sys.argv[1])).open())
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        *(
            (SimCacheFiles, name)
            for name in ("open", "begin_read", "read", "read_now", "write", "save_index")
        ),
        *((CacheIndex, name) for name in ("decode", "admit", "admit_each", "confirms", "forget")),
    ],
)
def test_an_unexpected_exception_pauses_the_cache_until_it_ends(monkeypatch, owner, name):
    def fail(*_):
        raise AttributeError(name)

    async def work(volume, text):
        """Use every path through the cache."""
        await volume.durable(volume.commit(dict.fromkeys(PAGES, page(text)), keep=PAGES[:5]))
        await soon(lambda: not volume.runs.local._unwritten)
        await asyncio.sleep(0.05)  # simulated time, for the write in flight
        volume.runs.cache.close()
        answers = []
        if volume.runs.read_directly(range(1, 3), answers.append, keep=True):
            await soon(lambda: bool(answers))
        assert await volume.read(PAGES) == [page(text)] * len(PAGES)
        volume.runs.cache.close()

    async def scene(world: World) -> None:
        cache = LocalCache(SimCacheFiles(random.Random(1), fault_rate=0.0), MIB)
        volume = await world.open("w", cache_bytes=0, alone=False)
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, fail)
            volume.use(cache)
            await until_checked(cache)
            for text in "first", "second":
                await work(volume, text)
            await soon(lambda: cache.problem == f"internal error: AttributeError: {name}")
        await soon(lambda: cache.state is CacheState.OK)
        await work(volume, "third")
        assert cache.size_bytes

    monkeypatch.setattr(cache_module, "_SAVE_S", 1.0)
    in_world(scene)


@pytest.mark.parametrize("place", ["db1", "db1/cache"])
async def test_a_file_in_place_of_a_directory(tmp_path: Path, place: str) -> None:
    folder = tmp_path / "db1"
    (tmp_path / place).parent.mkdir(mode=0o700, exist_ok=True)
    (tmp_path / place).touch()
    files = CacheDirectory(folder / "cache", creates_parent=True)
    assert default_bytes_in(folder / "cache") >= LOCAL_CACHE_BYTES
    assert await choose_overlay_folder(folder, tmp_path) == (tmp_path if place == "db1" else folder)
    with pytest.raises(OSError, match=f"{place} is not a directory"):
        await files.open()
    (tmp_path / place).unlink()
    await files.open()


@pytest.mark.parametrize("damage", [shutil.rmtree, lambda folder: (folder / "cache/pages").write_bytes(b"")])
async def test_pages_that_were_deleted_or_truncated_are_noticed(tmp_path: Path, damage) -> None:
    files = CacheDirectory(tmp_path / "db1" / "cache", creates_parent=True)
    for _ in range(2):
        await files.erase()
        await files.open()
        await files.write([(MIB, page("one"))])
        assert await files.free_bytes() and (tmp_path / "db1/cache/pages").stat().st_size
        damage(tmp_path / "db1")
        with pytest.raises(OSError, match="pages"):
            await files.free_bytes()


async def test_a_directory_that_another_process_uses_is_left_alone(tmp_path: Path) -> None:
    files, pipe = CacheDirectory(tmp_path), subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", _HOLD, tmp_path], stdin=pipe, stdout=pipe) as other:  # noqa: ASYNC220
        assert other.stdout.readline()
        (tmp_path / "pages").write_text("theirs")
        for call in files.open, files.erase:
            with pytest.raises(OSError, match="another process uses"):
                await call()
    await files.open()
    assert await files.read(0, MIB) == b"theirs"
