"""The limits of a process's own cgroup and of its ancestors apply. Ordinary directories stand in for the kernel's."""

import os

import pytest

from runtime.system.cgroups import usable_bytes, usable_cpus


def _proc(tmp_path, cgroups, mounts, files):
    (tmp_path / "cgroup").write_text(cgroups)
    (tmp_path / "mountinfo").write_text("".join(f"1 2 0:3 {each}\n" for each in mounts))
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    return tmp_path


@pytest.fixture(autouse=True)
def _sixteen_cpus(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(16))


@pytest.mark.parametrize("limited", ["c/slice/unit", "c/slice", "c"])
@pytest.mark.parametrize("memory", ["memory.max", "memory.high"])
def test_v2_takes_the_lowest_limit_up_to_the_mount_point(tmp_path, limited, memory):
    files = {"c/slice/unit/memory.max": "max", "c/slice/unit/cpu.max": "max 100000"}
    files |= {"c/slice/memory.max": 8192, "c/slice/cpu.max": "800000 100000"}
    files |= {"c/slice/other/memory.max": 1, "memory.max": 1}
    files |= {f"{limited}/{memory}": 4096, f"{limited}/cpu.max": "125000 50000"}
    proc = _proc(tmp_path, "0::/slice/unit\n", [f"/ {tmp_path}/c rw - cgroup2 cgroup2 rw"], files)
    assert (usable_bytes(proc), usable_cpus(proc)) == (4096, 3)


def test_v1_has_a_hierarchy_for_each_controller(tmp_path):
    mounts = [
        f"/ {tmp_path}/unified rw - cgroup2 cgroup2 rw",
        f"/ {tmp_path}/m rw - cgroup cgroup rw,memory",
        rf"/pod\134x2d7 {tmp_path}/c\040c rw - cgroup cgroup rw,cpu,cpuacct",
    ]
    files = {"m/a/b/memory.limit_in_bytes": 2**63 - 4096, "m/a/memory.limit_in_bytes": 8192}
    files |= {"c c/in/cpu.cfs_quota_us": -1, "c c/in/cpu.cfs_period_us": 100000}
    files |= {"c c/cpu.cfs_quota_us": 50000, "c c/cpu.cfs_period_us": 100000}
    proc = _proc(tmp_path, "4:memory:/a/b\n2:cpu,cpuacct:/pod\\x2d7/in\n0::/\n", mounts, files)
    assert (usable_bytes(proc), usable_cpus(proc)) == (8192, 1)
    (tmp_path / "m/a/b/memory.stat").write_text("rss 1\nhierarchical_memory_limit 4096\n")
    assert usable_bytes(proc) == 4096


def test_without_a_lower_limit_the_machine_counts(tmp_path, monkeypatch):
    monkeypatch.setenv("SIXFOLD_MEMORY_BYTES", "4096")
    assert usable_bytes(tmp_path) == 4096
    monkeypatch.delenv("SIXFOLD_MEMORY_BYTES")
    machine = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), 16
    assert (usable_bytes(tmp_path), usable_cpus(tmp_path)) == machine
    files = {"c/memory.max": 2**62, "c/cpu.max": "6400000 100000"}
    proc = _proc(tmp_path, "0::/\n", [f"/ {tmp_path}/c rw - cgroup2 cgroup2 rw"], files)
    assert (usable_bytes(proc), usable_cpus(proc)) == machine
