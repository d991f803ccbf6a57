"""Leader election and etcd membership on real machines."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import grow, is_settled, join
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
        poll_until(
            lambda: self.metadata(names[0]).get("members") == list(names),
            f"the members {names}",
        )

    def logged(self, event):
        logs = (log for host in self.hosts.values() for log in host.folder.glob("control/log/control.log"))
        return sum(log.read_text().count(f'"{event}"') for log in logs)

    def until_led(self, asked, besides=None):
        return poll_until(lambda: (it := self.metadata(asked).get("leader")) != besides and it, "a leader")


def test_a_leader_is_elected_after_each_fault(tmp_path):
    with hosts(4, tmp_path) as made:
        four = FourHosts(made)
        try:
            four.until_members("m1", "m2", "m3")
            poll_until(lambda: four.logged("control.stands_by") >= 2, "two control planes that stand by")
            _check_the_metadata_moves_to_etcd_at_the_third_machine(four)
            for fault in ("pause", "cut"):
                _check_another_machine_leads_and_the_old_leader_stands_by(four, fault)
            _check_the_cluster_comes_back_after_all_were_killed_and_one_lost_its_copy(four)
            others = _check_another_machine_takes_the_etcd_member_of_a_leader_that_leaves(four)
            _check_one_machine_takes_over_when_two_are_lost(four, *others)
        finally:
            four.probe.stop()


def _check_the_metadata_moves_to_etcd_at_the_third_machine(four):
    assert four.metadata("m2")["store"] == "etcd"
    assert not list(four.hosts["m1"].folder.glob("control/metadata.db*"))
    assert "etcd on m1, m2 and m3" in four.hosts["m3"].must("status")


def _check_another_machine_leads_and_the_old_leader_stands_by(four, fault):
    host = four.hosts[four.until_led("m2")]
    leaders, standbys = four.logged("control.leads"), four.logged("control.stands_by")
    repair = getattr(host, fault)() or host.resume
    poll_until(lambda: four.logged("control.leads") > leaders, "another leader")
    repair()
    four.probe.gap_during(lambda: None)
    poll_until(lambda: four.logged("control.stands_by") > standbys, "the old leader's next start")
    poll_until(lambda: is_settled(host, 3), "all machines")
    assert not four.probe.lost()


def _check_the_cluster_comes_back_after_all_were_killed_and_one_lost_its_copy(four):
    three = list(four.hosts.values())[:3]

    def kill_and_start():
        for host in three:
            host.kill()
        shutil.rmtree(three[2].folder / "etcd/data")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.must("up", "--detach"), three))

    four.probe.gap_during(kill_and_start)
    poll_until(lambda: list(three[2].folder.glob("etcd/data/member/wal/*.wal")), "a new copy")
    four.until_members("m1", "m2", "m3")
    assert not four.probe.lost()


def _check_another_machine_takes_the_etcd_member_of_a_leader_that_leaves(four):
    """Return the machines that remain."""
    poll_until(lambda: is_settled(four.hosts["m2"], 3), "all machines")
    leader = four.until_led("m2")
    others = [name for name in four.hosts if name != leader]
    join(four.hosts[others[0]], four.hosts["m4"], f"az{leader[1]}")  # through one that stands by
    four.hosts[leader].must("machines", "remove")
    four.until_members(*others)
    assert not four.probe.lost()
    return others


def _check_one_machine_takes_over_when_two_are_lost(four, last, *lost):
    refused = four.hosts[last].run("machines", "take-over", *lost, "--yes")
    assert refused.returncode == 1 and "still has a leader" in refused.stderr
    for name in lost:
        four.hosts[name].kill()
    poll_until(lambda: not four.metadata(last), "the end of the last leader")
    four.hosts[last].must("machines", "take-over", *lost, "--yes")
    assert four.metadata(last) == {"store": "etcd", "leader": last, "members": [last], "joining": []}
