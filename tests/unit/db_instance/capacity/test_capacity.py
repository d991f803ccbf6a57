"""The rule for ACUs, and the files of cgroups. Ordinary directories replace the kernel's."""

import pytest

from db_instance.capacity.cgroup import Cgroup, Pressure
from db_instance.capacity.parent_cgroup import ParentCgroup
from db_instance.capacity.policy import CapacityPolicy, Demand
from volume.limits import GIB

IDLE = Demand(0.0)


def restart_key(loads, least=0.5, most=16):
    rule = CapacityPolicy()
    rule.set_range(least, most)
    found = []
    for second, load in enumerate(loads):
        rule.take(load, second)
        found.append(rule.acus)
    return found


@pytest.mark.parametrize("load", [Demand(0.0, throttled=0.2), Demand(0.0, lacks_cache=True)])
def test_capacity_doubles_each_second_while_the_engine_is_throttled(load):
    assert restart_key([load] * 7, most=12) == [1, 2, 4, 8, 12, 12, 12]


def test_capacity_covers_the_use_at_once_and_then_stays():
    assert set(restart_key([Demand(0.99)] * 100)) == {5}
    assert set(restart_key([Demand(0.09, throttled=0.1)] * 100)) == {0.5}


def test_capacity_falls_only_after_half_a_minute_and_in_small_steps():
    found = restart_key([Demand(3.2)] + [IDLE] * 200, least=2)
    assert set(found[:30]) == {16}
    assert found[30:45:5] == [14.5, 13.5, 12.5] and found[34] == 14.5
    assert found[-1] == 2


def test_an_engine_that_is_throttled_at_the_maximum_keeps_it():
    assert set(restart_key([Demand(0.0, lacks_cache=True), IDLE] * 50, most=1)) == {1}


def test_capacity_stays_above_the_unreclaimable_memory():
    assert restart_key([Demand(3.2)] + [Demand(0.0, fixed_bytes=3 * GIB)] * 300)[-1] == 2


def test_a_new_range_counts_at_once_and_a_cluster_that_pauses_has_half_an_acu():
    rule = CapacityPolicy()
    for least, most, acus in ((4, 8, 4), (0, 2, 2), (0, 0.5, 0.5)):
        rule.set_range(least, most)
        assert rule.acus == acus


def test_the_files_of_version_2(tmp_path):
    for name in ("ours-1", "theirs-1"):
        (tmp_path / name).mkdir()
    group = Cgroup(ParentCgroup(tmp_path, 2, has_memory=True), "ours")
    assert set(tmp_path.iterdir()) == {group.folder, tmp_path / "theirs-1"}
    files = {
        **dict.fromkeys(("cpu.max", "memory.high", "cgroup.procs"), ""),
        "cgroup.type": "domain invalid\n",
        "cpu.stat": "usage_usec 9\nnr_throttled 7\n",
        "memory.stat": "anon 100\nfile 5000\nshmem 20\nworkingset_refault_file 3\n",
        "memory.current": f"{3 * GIB - 4096}\n",
    }
    for name, text in files.items():
        (group.folder / name).write_text(text)

    def read(*names):
        return [(group.folder / name).read_text().strip() for name in names]

    group.admit([4711])
    group.limit(1.5)
    assert read("cgroup.type", "cgroup.procs") == ["threaded", "4711"]
    assert read("cpu.max", "memory.high") == ["37500 100000", str(3 * GIB)]
    assert group.pressure(1.5) == Pressure(7, 3, 120, is_full=True)
    assert not group.pressure(2).is_full

    group.close()
    assert read("cpu.max", "memory.high") == ["max 100000", "max"]
    for name in files:  # the kernel's files would not keep the cleaner from removing the folder
        (group.folder / name).unlink()
    group.close()
    assert not group.folder.exists()
