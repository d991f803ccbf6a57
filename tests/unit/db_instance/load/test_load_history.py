"""The history of an instance's load, in memory and on disk."""

import os
from pathlib import Path

import pytest

from cluster.load import CPU, KEEP_S, OTHER_STATEMENTS, LoadKey, LoadSummary
from db_instance.load.files import LoadFiles, LoadInterval
from db_instance.load.history import LoadHistory
from runtime.encryption.ciphers import Key

START = 1_800_000_000
READ, WRITE = LoadKey(CPU, "SELECT $1"), LoadKey("Lock:tuple", "UPDATE orders SET a = $1")


async def _sample(history, since_s, until_s, sessions):
    for at_s in range(since_s, until_s):
        await history.add(LoadInterval(START + at_s, START + at_s + 1, sessions))


async def _summary(history, since_s, until_s, steps=1):
    await history.summarize(summary := LoadSummary(START + since_s, START + until_s, steps))
    return summary


async def test_the_load_is_the_average_of_the_range(tmp_path: Path) -> None:
    history = LoadHistory(LoadFiles(tmp_path))
    await _sample(history, 0, 100, {READ: 2})
    await _sample(history, 200, 220, {READ: 1, WRITE: 4})
    summary = await _summary(history, 60, 220, steps=4)
    assert summary.statements == pytest.approx({READ: 100 / 160, WRITE: 80 / 160})
    assert summary.series[CPU] == pytest.approx([2, 0, 0, 0.5])
    assert summary.series[WRITE.wait] == pytest.approx([0, 0, 0, 2])


async def test_minutes_in_memory_and_on_disk_count_once(tmp_path: Path) -> None:
    history = LoadHistory(LoadFiles(tmp_path))
    for minute in range(20):
        await _sample(history, 60 * minute, 60 * minute + 3, {READ: 20})
    assert (await _summary(history, -1200, 1200)).statements == pytest.approx({READ: 0.5})


@pytest.mark.parametrize("key", [None, Key.random()])
async def test_a_crash_loses_only_the_last_step(tmp_path: Path, key: Key | None) -> None:
    await _sample(LoadHistory(LoadFiles(tmp_path, key)), 0, 32, {WRITE: 1})
    history = LoadHistory(LoadFiles(tmp_path, key))
    await _sample(history, 40, 50, {WRITE: 1})
    assert (await _summary(history, 0, 100)).statements == pytest.approx({WRITE: (29 + 10) / 100})


def test_a_file_needs_its_key_and_a_damaged_one_is_left_out(tmp_path: Path) -> None:
    files = LoadFiles(tmp_path, Key.random())
    for start_s in (0, 60):
        files.write(LoadInterval(start_s, start_s + 60, {READ: 1}))
    (tmp_path / "0").write_bytes((tmp_path / "0").read_bytes()[:-1])
    assert [each.start_s for each in files.read(0, 120)] == [60]
    assert not list(LoadFiles(tmp_path).read(0, 120))


async def test_old_minutes_are_deleted(tmp_path: Path) -> None:
    history = LoadHistory(LoadFiles(tmp_path))
    for at_s in (0, 3600, KEEP_S + 60):
        await _sample(history, at_s, at_s + 1, {READ: 1})
    await history.save()
    assert sorted(int(each) // 1000 - START for each in os.listdir(tmp_path)) == [3600, KEEP_S + 60]


async def test_rare_statements_still_count_for_their_wait(tmp_path: Path) -> None:
    history = LoadHistory(LoadFiles(tmp_path))
    await _sample(history, 0, 2, {**{LoadKey(CPU, f"SELECT c{n}"): 1 for n in range(300)}, WRITE: 5})
    summary = await _summary(history, 0, 2)
    assert len(summary.statements) < 60 and summary.statements[LoadKey(CPU, OTHER_STATEMENTS)] > 200
    assert summary.series == {CPU: [pytest.approx(300)], WRITE.wait: [pytest.approx(5)]}


async def test_a_disk_error_loses_nothing_in_memory(tmp_path: Path) -> None:
    history = LoadHistory(LoadFiles(tmp_path / "missing" / "load"))
    await _sample(history, 0, 20, {READ: 1})
    assert (await _summary(history, 0, 20)).statements == pytest.approx({READ: 1})
