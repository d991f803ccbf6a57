"""A reader's changes are visible only to that reader, on top of an unchanged read snapshot."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from db_instance.overlay.memory_budget import MemoryBudget
from db_instance.overlay.store import LocalOverlay
from tests.unit.db_instance.snapshot_in_memory import ViewInMemory, padded_page
from volume.disk_state import DiskState
from volume.ids import PageNumber
from volume.limits import GIB, MIB, PAGE_SIZE_BYTES


@pytest.fixture
def view() -> ViewInMemory:
    return ViewInMemory()


@pytest.fixture
def layer(view: ViewInMemory, tmp_path: Path) -> Iterator[LocalOverlay]:
    made = LocalOverlay(view, tmp_path)
    yield made
    made.close()


_ONE, _TWO, _BEYOND = PageNumber(1), PageNumber(2), PageNumber(11)


async def test_local_pages_hide_those_of_the_read_snapshot(layer: LocalOverlay) -> None:
    assert layer.get(_ONE) is None
    assert await layer.read([_ONE, _TWO]) == [padded_page(b"view 1"), padded_page(b"view 2")]
    layer.commit({_TWO: padded_page(b"own")})
    assert await layer.read([_ONE, _TWO]) == [padded_page(b"view 1"), padded_page(b"own")]
    assert layer.get(_TWO) == padded_page(b"own")
    layer.commit({_TWO: padded_page(b"newer")})
    assert layer.get(_TWO) == padded_page(b"newer")
    assert layer.size_bytes == PAGE_SIZE_BYTES


async def test_a_write_during_a_read_of_other_pages_is_kept(layer: LocalOverlay) -> None:
    reading = asyncio.create_task(layer.read([_ONE, _TWO]))
    await asyncio.sleep(0)
    layer.commit({_TWO: padded_page(b"own")})
    assert await reading == [padded_page(b"view 1"), padded_page(b"own")]


async def test_pages_beyond_the_read_snapshot_are_zeros(layer: LocalOverlay) -> None:
    assert layer.get(_BEYOND) == bytes(PAGE_SIZE_BYTES)
    assert await layer.read([_BEYOND]) == [bytes(PAGE_SIZE_BYTES)]
    await layer.grow(20)
    assert layer.size_pages == 20


async def test_every_commit_is_durable_at_once(layer: LocalOverlay) -> None:
    called: list[str] = []
    lsn = layer.commit({_ONE: padded_page(b"own")})
    layer.when_durable(lsn, lambda: called.append("durable"))
    await layer.durable(lsn)
    assert called == ["durable"]
    assert layer.vdl == lsn


async def test_discarded_pages_return_their_space_and_their_slots(layer: LocalOverlay) -> None:
    pages = [PageNumber(page) for page in range(100, 1100)]
    layer.commit({page: padded_page(b"%d" % page) for page in pages})
    file = layer._pages.local.file.fd
    os.fsync(file)
    full = os.fstat(file)
    layer.discard(pages[10:])
    while layer.release_space():
        pass
    assert layer.size_bytes == 10 * PAGE_SIZE_BYTES
    assert os.fstat(file).st_blocks < full.st_blocks // 10
    layer.commit({PageNumber(page + 5000): padded_page(b"new") for page in pages[10:]})
    assert os.fstat(file).st_size == full.st_size
    assert await layer.read(pages[:10]) == [padded_page(b"%d" % page) for page in pages[:10]]


async def test_only_pages_beyond_the_memory_limit_reach_the_disk(layer: LocalOverlay) -> None:
    def write(pages):
        for page in pages:
            layer.commit({page: padded_page(b"%d" % page)})

    def pages_on_disk():
        fd = layer._pages.local.file.fd
        return os.fstat(fd).st_size // PAGE_SIZE_BYTES if fd >= 0 else 0

    layer.limit_memory(500 * PAGE_SIZE_BYTES)
    write(range(100, 600))
    layer.discard(range(100, 200))
    write(range(600, 700))
    assert pages_on_disk() == 0
    write([700])
    assert pages_on_disk() == 256
    layer.limit_memory(0)
    assert pages_on_disk() == 501
    assert await layer.read(range(200, 701)) == [padded_page(b"%d" % page) for page in range(200, 701)]


def test_an_overlay_gets_memory_only_from_an_overload_until_the_disk_is_clear() -> None:
    budget = MemoryBudget(64 * GIB)
    steps = [("SATURATED", 0), ("RELIEVED", 0), ("OVERLOADED", 256), ("RELIEVED", 256), ("CLEAR", 0)]
    for state, mib in steps:
        budget.observe(DiskState[state])
        assert budget.size_bytes == mib * MIB
        assert (budget.growth_bytes_max(files=1000) < 256 * MIB) == bool(mib)
        assert budget.growth_bytes_max(files=100_000) > GIB
