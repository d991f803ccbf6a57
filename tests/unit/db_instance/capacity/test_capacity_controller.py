"""When the controller limits an engine. A directory replaces the cgroup, and a shell the engine."""

import asyncio
import subprocess

import pytest

from cluster.capacity import Capacity
from db_instance.capacity.controller import CapacityController
from db_instance.capacity.parent_cgroup import ParentCgroup
from tests.harness.waiting import wait_until_async
from volume.limits import GIB

FILES = {
    **dict.fromkeys(("cgroup.type", "cgroup.procs", "cpu.max", "cpu.stat", "memory.stat"), ""),
    "memory.high": "max",
    "memory.current": "0",
}


class Run:
    """One run of an engine, and its clock: a second passes only in `look`."""

    def __init__(self, folder):
        self.serves, self._now_s, self._folder = True, 0.0, folder
        self._sleeps = asyncio.Queue()
        self.controller = CapacityController(find=lambda: ParentCgroup(folder, 2, has_memory=True))
        self.controller.take(Capacity(min_acu=0.5, max_acu=4))
        self.task = asyncio.create_task(self.controller.adjust_capacity(lambda: self.serves, self))

    def monotonic(self):
        return self._now_s

    async def sleep(self, seconds):
        self._sleeps.put_nowait(wake := asyncio.Event())
        await wake.wait()
        self._now_s += seconds

    async def begin(self):
        self._wake = await self._sleeps.get()
        (self.group,) = self._folder.iterdir()

    async def look(self, files=None):
        """Returns the limit of memory after the next look."""
        for name, text in (files or {}).items():
            (self.group / name).write_text(text)
        self._wake.set()
        self._wake = await self._sleeps.get()
        return (self.group / "memory.high").read_text()

    async def until_limited(self):
        for _ in range(12):
            await self.look()
        assert (self.controller.limited, await self.look()) == ("cpu and memory", str(GIB))


@pytest.fixture
def engine():
    """Below a watchdog and an init, as in an instance."""
    with subprocess.Popen("( (echo; read line; :); :); :", shell=True, stdin=-1, stdout=-1) as watchdog:
        watchdog.stdout.readline()
        yield


@pytest.fixture
async def run(tmp_path, engine):
    """The cgroup has no files at first. So the engine is limited only because the controller tries again."""
    await (run := Run(tmp_path)).begin()
    try:
        assert not run.controller.limited and "No such file" in run.controller.why_not
        await run.look(FILES)
        await run.until_limited()
        yield run
    finally:
        run.task.cancel()
        await asyncio.wait([run.task])
        run.group.rename(tmp_path / "gone")  # its files would keep the cleaner busy
        await run.controller.close()


async def test_only_an_engine_that_serves_is_limited_and_not_while_a_failover_waits_for_it(run):
    with run.controller.unlimited():
        assert await run.look() == "max"
    assert await run.look() == str(GIB)
    run.serves = False
    assert await run.look() == "max"


async def test_the_limits_are_lifted_when_the_engine_is_to_end(run):
    run.task.cancel()
    await asyncio.wait([run.task])
    await wait_until_async(lambda: (run.group / "memory.high").read_text() == "max", 30, interval_s=0.01)


async def test_pages_that_are_read_again_raise_the_capacity_only_if_the_memory_is_full(run):
    assert await run.look({"memory.stat": "workingset_refault_file 5"}) == str(GIB)
    assert await run.look({"memory.current": str(GIB)}) == str(GIB)
    assert await run.look({"memory.stat": "workingset_refault_file 9"}) == str(2 * GIB)


async def test_a_controller_that_is_taken_away_is_reported(run):
    (run.group / "memory.stat").unlink()
    await run.look()
    assert not run.controller.limited and "memory.stat" in run.controller.why_not
