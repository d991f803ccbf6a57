"""When requests count as queueing at a disk, and what measuring that costs."""

import os
import resource
from itertools import count

import pytest

from native import has
from runtime.system import disk_load
from runtime.system.disk_load import DiskLoad, Probes
from tests.harness.waiting import wait_until

needs_c = pytest.mark.skipif(not has(), reason="no C extensions")


def _use(folder, probes_ms, for_cpu_ms=0, requests_per_s=500):
    probes = Probes(folder)
    for took_ms in probes_ms:
        probes.add(took_ms / 1000, for_cpu_ms / 1000)
    return DiskLoad(probes, count(0, 2 * requests_per_s).__next__, count(0, 2).__next__).use()


@pytest.mark.parametrize(
    ("why", "probes_ms", "for_cpu_ms", "expected"),
    [
        ("a cloud disk at its limit", [20, 0.7, 35, 4, 12], 0, True),
        ("saturated from the start", [80] * 5, 0, True),
        ("saturated, with busy cores", [1, *[30] * 5], 10, True),
        ("only busy cores", [1, *[30] * 5], 29, False),
        ("an SSD with many quick requests", [0.1, 2, 1, 2, 2], 0, False),
        ("a slow disk without a queue, after a failed probe", [0, 8, 9, 10, 8, 9], 0, False),
        ("a short burst", [0.7, 900, 400, 50, 0.7], 0, False),
        ("no probes", [], 0, False),
    ],
)
def test_one_period(tmp_path, why, probes_ms, for_cpu_ms, expected):
    assert _use(tmp_path / "none", probes_ms, for_cpu_ms).is_saturated == expected, why


@pytest.mark.parametrize(("counted", "rate"), [(100, 100), (0, 500)])
def test_a_saturated_disk_has_a_rate_even_without_counters(tmp_path, counted, rate):
    assert _use(tmp_path / "none", [80] * 5, requests_per_s=counted).requests_per_s == rate


@needs_c
def test_probes_reach_the_disk_leave_no_file_and_spare_an_idle_one(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_load, "_PERIOD_S", 0.01)
    probes = Probes(tmp_path)
    probes.start(5, even_if_idle=False)
    assert not probes._is_running and probes._file is None
    before = disk_load._sectors_moved()
    (tmp_path / "data").write_bytes(bytes(1 << 20))
    if disk_load._sectors_moved() == before:
        pytest.skip("the directory is not on a disk")
    read = resource.getrusage(resource.RUSAGE_SELF).ru_inblock
    probes.start(5, even_if_idle=False)
    wait_until(lambda: not probes._is_running, "the probes")
    assert resource.getrusage(resource.RUSAGE_SELF).ru_inblock >= read + 5 * 8
    assert os.listdir(tmp_path) == ["data"]
