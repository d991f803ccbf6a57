"""`python -m tests.machines.upgrade_machines`: three machines are upgraded one at a time, under load.

The old code comes from git, and creates an encrypted deployment with a backup, two readers and a clone.
The steps are those of docs/operate/upgrade.md. Needs root, `ip` and `tc`.
"""

import argparse
import os
import random
import re
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from cluster.versions import OLDER, PREVIOUS, VERSION
from tests.harness.chaos.checks import Finding
from tests.harness.chaos.clients import Gate
from tests.harness.chaos.history import History
from tests.harness.chaos.machine import ROOT
from tests.harness.chaos.setup import Load, run_with_cluster, start
from tests.harness.ledger import Ledger
from tests.harness.old_releases import build_c_modules, source_of
from tests.harness.waiting import wait_until
from tests.machines.hosts import DEADLINE_S, Host
from tests.machines.three_machines import ThreeMachines
from tests.machines.upgrade import final_findings, report
from tests.machines.write_probe import WriteProbe

RELEASES: Final = {
    "03c5d28": OLDER,
    "e43732c": "0.2.0.dev0",
    "20b907d": "0.2.0.dev1",
    "9c14e26": "0.2.0.dev3",
    "8da9920": "0.2.0.dev4",
}
"""By commit: the version that it reports."""
_LOGS: Final = ROOT / "build" / "upgrade-machines-logs"
_NEW_FEATURES: Final = (
    ("endpoints", "--allow", "0.0.0.0/0"),
    ("backup", "--keep-daily", "7"),
    ("reset", "early"),
)
_SET_BUDGET: Final = ("nodes", "set", "--history-budget", "25%")
_BULK_ROWS: Final = 200_000


class MachineUpgrade:
    """A deployment of the old release, and the steps of its upgrade."""

    def __init__(self, undoing: ExitStack, engine: EngineName, release: str) -> None:
        self._old_version = RELEASES[release]
        self.cluster = ThreeMachines(undoing, engine, ("--segment-size", "32MiB"), encrypted=True)
        self.keep_logs = self.cluster.keep_logs
        self._hosts, folder = self.cluster.hosts, self.cluster.hosts[0].home.parent
        self._backup = str(folder / "backup")
        old = source_of(release, folder)
        build_c_modules(old)
        for host in self._hosts:
            host.code = old

    def perform(self, leader_first: bool) -> list[Finding]:
        cluster, history, ledger = self.cluster, History(), start(self.cluster)
        load, probe = Load(cluster, history, Gate(), ledger, random.Random()), WriteProbe(cluster.connect)
        self._hosts[0].must("backup", self._backup, "--wait")
        early = self._copy(self._hosts[0], ledger, "clone", "early")
        self._use_records(self._hosts[0], 1, "clone", "masked")
        leader = cluster.leader()
        for host in sorted(self._hosts, key=lambda it: (it is leader) != leader_first):
            self._step(probe, f"upgrade {host.name}", partial(self._upgrade, host))
            if sum(each.code == ROOT for each in self._hosts) == (1 if leader_first else 2):
                self._use_mixed_versions(host, probe, ledger)
        self._assert_keeps_records(host, 3)
        for words in _NEW_FEATURES[:2]:
            host.must(*words)
        assert "All machines run" in host.run("doctor").stdout
        assert not any(host.status()["history_budget"].values()), "an upgrade must delete no history"
        host.must(*_SET_BUDGET)
        self._assert_has(host, "early", early)
        host.must(*_NEW_FEATURES[2])
        findings = final_findings(cluster, ledger, history, load, probe)
        host.must("backup", "--wait")
        host.must("backup", "verify", "--no-restore")
        self._assert_has(
            host, "restored", self._copy(host, ledger, "restore", "--from", self._backup, "restored")
        )
        return [*findings, Finding("logs", cluster.bugs())]

    def _step(self, probe: WriteProbe, title: str, action: Callable[[], None]) -> None:
        gap_s, leader = probe.gap_during(action), self.cluster.leader()
        leads = f"{leader.name} ({'new' if leader.code == ROOT else 'old'}) leads"
        print(f"{title:24}{gap_s:5.1f} s without a commit; {leads}", flush=True)

    def _upgrade(self, host: Host) -> None:
        """The steps of the manual for one machine."""
        if self.cluster.writers_host() is host:
            host.must("failover")
        host.must("down")
        for each in self._hosts:
            if each is not host and each.code == ROOT:
                assert not any(it["safe_to_stop"] for it in each.status().get("machines", ()))
        host.code = ROOT
        host.must("up", "--existing", "--detach")
        self._until_safe(host)

    def _until_safe(self, host: Host) -> None:
        """Wait until `status` on an upgraded machine shows the right versions, and allows the next step."""
        wanted = {it.address: (VERSION if it.code == ROOT else self._old_version, True) for it in self._hosts}

        def is_safe() -> bool:
            machines = host.status().get("machines", ())
            return wanted == {it["host"]: (it["version"], it["safe_to_stop"]) for it in machines}

        wait_until(is_safe, "a status that allows the next step", DEADLINE_S, 1.0)

    def _use_mixed_versions(self, new: Host, probe: WriteProbe, ledger: Ledger) -> None:
        """Each release leads and writes once, after the other one, and serves the other's commands."""
        old = next(each for each in self._hosts if each.code != ROOT)
        assert self._old_version == VERSION or f": {self._old_version}" in new.run("doctor").stdout
        for number, (leader, other) in enumerate(((new, old), (old, new)), 2):
            self._step(probe, f"elect {leader.name}", partial(self._elect, leader.code))
            self._step(probe, f"write on {leader.name}", partial(self._write_on, leader))
            for words in _NEW_FEATURES if self._old_version in PREVIOUS else ():
                refusal = new.run(*words).stderr
                assert "needs this release of Sixfold" in refusal, f"{words}: {refusal}"
            budget = new.run(*_SET_BUDGET)  # an older leader does not know this request
            assert budget.returncode and (leader is old or "needs this release" in budget.stderr), budget
            self._assert_keeps_records(old, number - 1)
            self._use_records(old, number, "reset", "masked")
            self._assert_has(other, "mixed", self._copy(other, ledger, "clone", "mixed"))
            other.must("delete", "mixed")
            other.must("backup", "--wait")
            self._until_safe(new)

    def _use_records(self, old: Host, number: int, *prepare: str) -> None:
        """Store the number with those commands of the old release that write API records, if it has them."""
        if self._old_version != OLDER:
            (script := old.home / "prepare.sql").write_text(
                f"CREATE TABLE prepared AS SELECT {number}00 AS n;"
            )
            old.must(*prepare, "--prepare", str(script))
            old.must("endpoints", "--allow", f"0.0.0.0/0,192.0.2.{number}")
            old.must("backup", "--keep-daily", str(number))

    def _assert_keeps_records(self, host: Host, number: int) -> None:
        if self._old_version != OLDER:
            status = host.status()
            assert f"192.0.2.{number}/32" in status["allowed_networks"]
            assert status["backup"]["snapshot_schedule"]["daily"] == number
            host.must("reset", "masked")
            assert f"{number}00" in host.must("sql", "--cluster", "masked", "SELECT n FROM prepared")

    def _elect(self, code: Path) -> None:
        """Restart the leading control plane until one with this code leads."""
        stopped = set()

        def leads() -> bool:
            if (status := self.cluster.status()) is None:
                return False
            if self.cluster.leader().code == code:
                return True
            name = f"control@{status['metadata']['leader']}"
            if (pid := next(it["pid"] for it in status["processes"] if it["id"] == name)) not in stopped:
                stopped.add(pid)
                os.kill(pid, signal.SIGTERM)
            return False

        wait_until(leads, "a leader of the other release", DEADLINE_S, 1.0)

    def _write_on(self, host: Host) -> None:
        """Move the writer there, and make it write bulk data, which has its own formats."""
        assert self.cluster.bring_writer_to(host, DEADLINE_S)
        rows = f"SELECT n, md5(n::text) FROM generate_series(1, {_BULK_ROWS}) n"
        host.must("sql", f"DROP TABLE IF EXISTS bulk; CREATE TABLE bulk AS {rows}")

    def _copy(self, host: Host, ledger: Ledger, *words: str) -> set[int]:
        """Create a copy. Returns the transactions that it must have."""
        known = ledger.known()
        host.must(*words)
        return known

    def _assert_has(self, host: Host, copy: str, known: set[int]) -> None:
        printed = host.must("sql", "--cluster", copy, "SELECT id FROM ledger")
        assert known <= {int(each) for each in re.findall(r"^ *(\d+) *$", printed, re.MULTILINE)}, copy


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.machines.upgrade_machines", description=__doc__)
    parser.add_argument("--leader", choices=("first", "last"), default="first", help="its machine's turn")
    parser.add_argument("--from", dest="release", choices=list(RELEASES), default="e43732c")
    given = parser.parse_args()
    leader_first, engine = given.leader == "first", EngineName.POSTGRES
    return run_with_cluster(
        lambda _, undoing: MachineUpgrade(undoing, engine, given.release),
        lambda it: report(it.perform(leader_first)),
        _LOGS,
        engine,
    )


if __name__ == "__main__":
    sys.exit(main())
