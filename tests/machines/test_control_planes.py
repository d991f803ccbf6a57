"""Leader election and etcd membership on real machines."""

import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.harness.hosts import connect, hosts, needs_root
from tests.harness.joining import grow, is_settled, join
from tests.harness.waiting import wait_until
from tests.machines.write_probe import WriteProbe

pytestmark = [needs_root, pytest.mark.long]


class FourHosts:
    """The machines m1, m2 and m3, a spare host, and a client that writes."""

    def __init__(self, made):
        self.hosts = {f"m{number}": host for number, host in enumerate(made, 1)}
        self.probe = WriteProbe(partial(connect, made, grow(made[:3])))

    def metadata(self, asked):
        return self.hosts[asked].status().get("metadata") or {}

    def until_members(self, *names):
        wait_until(
            lambda: self.metadata(names[0]).get("members") == list(names),
            f"the members {names}",
            interval_s=1,
        )

    def logged(self, event):
        logs = (log for host in self.hosts.values() for log in host.folder.glob("control/log/control.log"))
        return sum(log.read_text().count(f'"{event}"') for log in logs)

    def until_led(self, asked, besides=None):
        return wait_until(lambda: (it := self.metadata(asked).get("leader")) != besides and it, "a leader")


@contextmanager
def _running():
    """The metadata is in etcd on three machines, and two of their control planes stand by."""
    logs = os.environ.get("KEEP_LOGS")
    with hosts(4, Path(logs) if logs else None) as made:
        four = FourHosts(made)
        try:
            four.until_members("m1", "m2", "m3")
            wait_until(lambda: four.logged("control.stands_by") >= 2, "two control planes that stand by")
            yield four
        finally:
            four.probe.stop()


@pytest.fixture(scope="module")
def four():
    with _running() as made:
        yield made


@pytest.fixture
def unshared():
    """For tests that remove a machine."""
    with _running() as made:
        yield made


def test_the_metadata_moves_to_etcd_at_the_third_machine(four):
    assert four.metadata("m2")["store"] == "etcd"
    assert not list(four.hosts["m1"].folder.glob("control/metadata.db*"))
    assert "etcd on m1, m2 and m3" in four.hosts["m3"].must("status")


@pytest.mark.parametrize("fault", ["pause", "cut"])
def test_another_machine_leads_and_the_old_leader_stands_by(four, fault):
    host = four.hosts[four.until_led("m2")]
    leaders, standbys, began_s = (
        four.logged("control.leads"),
        four.logged("control.stands_by"),
        time.monotonic(),
    )
    repair = getattr(host, fault)() or host.resume
    wait_until(lambda: four.logged("control.leads") > leaders, "another leader", interval_s=0.05)
    print(f"{fault}: another leader after {time.monotonic() - began_s:.1f} s")
    repair()
    four.probe.gap_during(lambda: None)
    wait_until(lambda: four.logged("control.stands_by") > standbys, "the old leader's next start")
    wait_until(lambda: is_settled(host, 3), "all machines")
    assert not four.probe.lost()


def test_the_cluster_comes_back_after_all_were_killed_and_one_lost_its_copy(four):
    three = list(four.hosts.values())[:3]

    def kill_and_start():
        for host in three:
            host.kill()
        shutil.rmtree(three[2].folder / "etcd/data")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.must("up", "--detach"), three))

    four.probe.gap_during(kill_and_start)
    wait_until(lambda: list(three[2].folder.glob("etcd/data/member/wal/*.wal")), "a new copy")
    four.until_members("m1", "m2", "m3")
    assert not four.probe.lost()


def test_another_machine_takes_the_etcd_member_of_a_leader_that_leaves(unshared):
    four = unshared
    leader = four.until_led("m2")
    others = [name for name in four.hosts if name != leader]
    join(four.hosts[others[0]], four.hosts["m4"], f"az{leader[1]}")  # through one that stands by
    four.hosts[leader].must("machines", "remove")
    four.until_members(*others)
    assert not four.probe.lost()


def test_one_machine_takes_over_when_two_are_lost(unshared):
    four, lost, last = unshared, ["m1", "m2"], "m3"
    refused = four.hosts[last].run("machines", "take-over", *lost, "--yes")
    assert refused.returncode == 1 and "still has a leader" in refused.stderr
    for name in lost:
        four.hosts[name].kill()
    wait_until(lambda: not four.metadata(last), "the end of the last leader")
    four.hosts[last].must("machines", "take-over", *lost, "--yes")
    assert four.metadata(last) == {"store": "etcd", "leader": last, "members": [last], "joining": []}
