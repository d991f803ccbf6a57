"""One contract for both disks: the real one, and the simulated one on which services are tested."""

import asyncio
import random
import resource
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from runtime.files.disk import Disk, RealDisk
from tests.simulation import virtual_loop
from tests.simulation.sim_disk import SimDisk

OnDisk = Callable[[Callable[[Disk], Awaitable[None]]], None]


@pytest.fixture(params=["real", "simulated"])
def on_disk(request: pytest.FixtureRequest, tmp_path: Path) -> OnDisk:
    """Run a function on a disk, each time on an empty one."""
    count = 0

    def run(work: Callable[[Disk], Awaitable[None]]) -> None:
        nonlocal count
        count += 1

        async def main() -> None:
            await work(
                RealDisk(tmp_path / str(count)) if request.param == "real" else SimDisk(random.Random(count))
            )

        (asyncio.run if request.param == "real" else virtual_loop.run)(main())

    return run


@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.one_of(st.binary(max_size=30), st.integers(0, 60)), max_size=10))
def test_a_file_is_the_bytes_appended_to_it(on_disk: OnDisk, steps: list[bytes | int]) -> None:
    async def work(disk: Disk) -> None:
        file = disk.open("a/b/c", create=True)
        naive = b""
        for step in steps:
            if isinstance(step, bytes):
                assert file.append(step) == len(naive)
                naive += step
            elif step <= len(naive):
                file.truncate(step)
                naive = naive[:step]
            assert file.size == len(naive)
        await file.sync()
        for offset in range(0, len(naive) + 3, 3):
            assert file.read(offset, 5) == naive[offset : offset + 5]
        file.close()
        assert disk.read_all("a/b/c") == naive
        assert disk.open("a/b/c").size == len(naive), "opened again it goes on where it ended"

    on_disk(work)


def test_names(on_disk: OnDisk) -> None:
    async def work(disk: Disk) -> None:
        for path in ("b/2", "b/1", "b/c/3", "d"):
            disk.open(path, create=True).close()
        assert disk.list("b") == ["1", "2", "c"]
        assert disk.list("nowhere") == []
        assert [disk.exists(path) for path in ("b", "b/1", "b/9", "d")] == [True, True, False, True]
        disk.remove("b/1")
        disk.remove("b/1")
        await disk.sync_folder("b")
        assert disk.list("b") == ["2", "c"]

    on_disk(work)


@pytest.mark.parametrize("read", [lambda disk: disk.open("no/thing"), lambda disk: disk.read_all("thing")])
def test_a_missing_file_is_not_found(on_disk: OnDisk, read: Callable[[Disk], object]) -> None:
    async def work(disk: Disk) -> None:
        with pytest.raises(FileNotFoundError):
            read(disk)

    on_disk(work)


def test_replacing_makes_directories_and_leaves_one_file_of_the_new_content(on_disk: OnDisk) -> None:
    async def work(disk: Disk) -> None:
        await disk.replace("x/manifest", b"old and longer")
        await disk.replace("x/manifest", b"new")
        assert disk.read_all("x/manifest") == b"new"
        assert disk.list("x") == ["manifest"]

    on_disk(work)


def test_a_file_that_is_open_outlives_its_name(on_disk: OnDisk) -> None:
    async def work(disk: Disk) -> None:
        file = disk.open("log", create=True)
        file.append(b"one")
        disk.remove("log")
        assert file.read(0, 3) == b"one"
        assert not disk.exists("log")
        file.close()
        file.close()

    on_disk(work)


def test_free_space_is_reported(on_disk: OnDisk) -> None:
    async def work(disk: Disk) -> None:
        assert disk.free_bytes() > 0

    on_disk(work)


def test_a_file_with_two_names_exists_until_both_are_removed(on_disk: OnDisk) -> None:
    async def work(disk: Disk) -> None:
        file = disk.open("one/name", create=True)
        file.append(b"shared")
        await file.sync()
        disk.link("one/name", "two/other")
        await disk.sync_folder("two")
        disk.remove("one/name")
        assert not disk.exists("one/name")
        assert disk.read_all("two/other") == b"shared"
        with pytest.raises(FileNotFoundError):
            disk.link("one/name", "two/third")
        disk.link("two/other", "one/name")
        with pytest.raises(FileExistsError):
            disk.link("two/other", "one/name")

    on_disk(work)


@pytest.mark.parametrize(
    ("sync_times", "is_quick"), [([0.05], True), ([0.05] * 4, False), ([0.2], False)], ids=str
)
def test_one_short_stall_does_not_make_a_disk_slow(tmp_path: Path, sync_times, is_quick: bool) -> None:
    file = RealDisk(tmp_path).open("log", create=True)
    file.on_appended(0, [0.0003] * 30 + sync_times)
    assert (file.lend_end() is not None) == is_quick
    file.close()


def test_appends_do_not_read_evicted_zeros(tmp_path: Path) -> None:
    file, record = RealDisk(tmp_path).open("log", create=True), b"x" * 3000
    file.preallocate()
    asyncio.run(file.sync())
    file.forget(0, 0)
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
    for _ in range(40):
        file.append(record)
    read_bytes = 512 * (resource.getrusage(resource.RUSAGE_THREAD).ru_inblock - before)
    file.close()
    assert read_bytes < 20 * len(record)  # the file system may read metadata
    assert (tmp_path / "log").read_bytes() == 40 * record


def test_one_block_of_preallocation_always_leaves_a_zero(tmp_path: Path) -> None:
    file, content = RealDisk(tmp_path).open("log", create=True), b""
    for size in (20_000, 480, 4096, 1, 4094, 1, 100_000):
        file.append(data := b"x" * size)
        content += data
        file.preallocate(one_block=True)
        stored = (tmp_path / "log").read_bytes()
        assert 0 < len(stored) - len(content) <= 4096 and stored.rstrip(b"\0") == content
    file.close()
    assert (tmp_path / "log").read_bytes() == content


def test_zeros_are_preallocated_behind_the_appends_of_a_lent_file(tmp_path: Path) -> None:
    file, rng, content = RealDisk(tmp_path).open("log", create=True), random.Random(1), b""
    file.on_appended(0, [0.0003] * 30)
    for size in (16, 140_000, 100_000, 200_000, 500_000, 200_000):
        file.append(data := rng.randbytes(size))
        content += data
        assert file.lend_end()
        file.preallocate()
        stored = (tmp_path / "log").read_bytes()
        assert len(stored) > len(content) + 100_000 and stored == content.ljust(len(stored), b"\0")
    file.close()
    assert (tmp_path / "log").read_bytes() == content
