"""ACUs on a real cluster of each engine."""

import urllib.request
from pathlib import Path

import pytest

from db_instance.capacity.own_processes import is_ours
from db_instance.capacity.parent_cgroup import find_parent
from runtime.data_directory import DataDirectory
from sixfold.testing.drivers import rows
from tests.capacity.cpu_load import load_on
from tests.capacity.polled_cluster import polled_cluster
from tests.harness.waiting import wait_until

BUFFERS = {
    "postgres": "SELECT pg_size_bytes(current_setting('shared_buffers'))",
    "mysql": "SELECT @@innodb_buffer_pool_size",
}


def capacity_of(cluster):
    return cluster.status()["instances"][0].get("capacity") or {}


def cgroup_of(cluster, home):
    pid = cluster.writer()["pid"]
    wait_until(lambda: list(home.glob(f"sixfold-*-{pid}")), "the cgroup")
    return next(home.glob(f"sixfold-*-{pid}"))


def quota_us(group):
    (file,) = (each for each in (group / "cpu.max", group / "cpu.cfs_quota_us") if each.exists())
    return file.read_text().split()[0]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("engine", ["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def test_limits_follow_load_and_range_without_a_restart_and_leave_nothing_behind(engine):
    with polled_cluster("--engine", engine, "--readers", "0", "--max-acu", "1") as cluster:
        wait_until(lambda: any(map(capacity_of(cluster).get, ("limited", "why_not"))), "a verdict")
        assert all(is_ours(str(each["pid"])) for each in cluster.status()["processes"])
        if not capacity_of(cluster)["limited"]:
            assert "not limited: " in cluster.run("status")
            pytest.skip(capacity_of(cluster)["why_not"])
        group = cgroup_of(cluster, home := find_parent().folder)
        assert is_ours((group / "cgroup.procs").read_text().split()[0])
        with cluster.connect() as session:
            assert rows(session, BUFFERS[engine])[0][0] == 128 << 20
            with load_on(cluster):
                wait_until(lambda: quota_us(group) == "25000", "the maximum")
                wait_until(lambda: "nr_throttled 0" not in (group / "cpu.stat").read_text(), "throttling")
                wait_until(lambda: "db1 1 ACU" in cluster.run("status"), "the new capacity", interval_s=1)
                cluster.run("clusters", "set", "--max-acu", "2")
                wait_until(lambda: quota_us(group) == "50000", "the new maximum")
            metrics = DataDirectory(cluster.folder).load().process("db1").metrics
            assert b"sixfold_acus 2.0" in urllib.request.urlopen(f"http://{metrics}/metrics").read()
            pid = cluster.writer()["pid"]
            watchdogs = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
            for each in (pid, *watchdogs):
                assert group.name not in Path(f"/proc/{each}/cgroup").read_text()
            assert rows(session, "SELECT 1")
        cluster.kill_writer()
        wait_until(lambda: not group.exists(), "the removal of the killed instance's cgroup")
        group = cgroup_of(cluster, home)
        wait_until(lambda: quota_us(group) not in ("-1", "max"), "a limit")
        cluster.run("clusters", "set", "--max-acu", "0")
        wait_until(lambda: quota_us(group) in ("-1", "max"), "the end of the limit")
    wait_until(lambda: not group.exists(), "the removal of the cgroup")
