"""When the load is sampled, and what a sample counts for, in virtual time."""

import asyncio
from pathlib import Path

import pytest

from cluster.engine import EngineName
from cluster.load import CPU
from db_instance.engines.load_source import ActiveSessions
from db_instance.load.files import LoadFiles
from db_instance.load.history import LoadHistory
from db_instance.load.sampler import LoadSampler
from tests.simulation import virtual_loop
from tests.simulation.sim_clock import SimClock


@pytest.fixture(autouse=True)
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    async def at_once(_threads, function):
        return function()

    monkeypatch.setattr("runtime.files.disk_threads.DiskThreads.run", at_once)


class _Engine:
    """An engine with a constant load, and the sampler that watches it."""

    def __init__(self, folder: Path, sessions: int) -> None:
        self.samples, self.fails = 0, False
        self._found = [ActiveSessions(CPU, f"SELECT {n}", 1) for n in range(sessions)]
        self.sampler = LoadSampler(EngineName.POSTGRES, LoadHistory(LoadFiles(folder)), SimClock())
        self._task = asyncio.create_task(self.sampler.run(self._sample))

    async def _sample(self) -> list[ActiveSessions]:
        self.samples += 1
        if self.fails:
            raise TimeoutError
        return self._found

    async def runs(self, seconds: float, *, is_active: bool) -> int:
        before = self.samples
        self.sampler.set_active(is_active)
        await asyncio.sleep(seconds - 0.5)
        return self.samples - before


def test_only_an_active_engine_is_sampled(tmp_path: Path) -> None:
    async def scenario() -> None:
        engine = _Engine(tmp_path, 3)
        assert await engine.runs(100, is_active=False) == 0
        assert await engine.runs(10, is_active=True) == pytest.approx(10, abs=1)
        assert engine.sampler.seconds_by_type == {CPU: 3 * engine.samples}
        assert await engine.runs(100, is_active=False) == 0
        assert engine.sampler.current() == (0, 0)

    virtual_loop.run(scenario())


def test_large_samples_are_rarer_and_count_for_more(tmp_path: Path) -> None:
    async def scenario() -> None:
        engine = _Engine(tmp_path, 300)
        assert await engine.runs(30, is_active=True) <= 11
        assert engine.sampler.seconds_by_type[CPU] == pytest.approx(300 * 30, rel=0.1)

    virtual_loop.run(scenario())


def test_sampling_continues_after_a_failure(tmp_path: Path) -> None:
    async def scenario() -> None:
        engine = _Engine(tmp_path, 2)
        engine.fails = True
        await engine.runs(60.5, is_active=True)
        engine.fails = False
        await engine.runs(10, is_active=True)
        assert engine.sampler.current() == (2, 2)
        assert engine.sampler.seconds_by_type[CPU] < 2 * 20

    virtual_loop.run(scenario())
