"""`python -m tests.machines.upgrade`: a cluster of release 0.1.0 is upgraded process by process, under load.

The old code comes from git, and runs as its Compose file says, each process in a network namespace.
The steps are those of docs/operate/upgrade.md. Needs root, `ip` and `tc`.
"""

import argparse
import json
import os
import random
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.engine import EngineName
from operations.deployment.control_client import ControlClient, ControlTarget
from proto.control_pb2 import StatusReply, StatusRequest
from runtime.tls.directory import read_policy
from tests.harness.chaos.base_cluster import BaseCluster
from tests.harness.chaos.checks import Finding, check_all, scrub_all, wait_until_converged
from tests.harness.chaos.clients import Gate
from tests.harness.chaos.history import History
from tests.harness.chaos.machine import ROOT
from tests.harness.chaos.namespace_cluster import INSTANCES
from tests.harness.chaos.network import FROM_HOST, TO_HOST, command
from tests.harness.chaos.processes import (
    CONTROL,
    CONTROL_PORT,
    INSTANCE_PORT,
    METRICS_PORT,
    NODE_PORT,
    SQL_PORT,
    Processes,
)
from tests.harness.chaos.runner import print_finding
from tests.harness.chaos.setup import Load, is_complete, run_with_cluster, start
from tests.harness.dialects import ERRORS
from tests.harness.ledger import Ledger
from tests.harness.old_releases import source_of
from tests.harness.waiting import wait_until
from tests.machines.write_probe import WriteProbe

RELEASE: Final = "018d316"
_NODES: Final = {f"s{number}": f"az{(number + 1) // 2}" for number in range(1, 7)}
_ENDPOINTS: Final = "relay"
"""The endpoints process. An interface is named after it, and has room for few letters."""
_READER_PORT: Final = 5441
_LOGS: Final = ROOT / "build" / "upgrade-logs"


class OldCluster(Processes):
    """A cluster of the old release whose processes can be replaced one by one."""

    def __init__(self, prefix: str, undoing: ExitStack) -> None:
        super().__init__(prefix, undoing, EngineName.POSTGRES, _NODES, INSTANCES, _ENDPOINTS)
        code = source_of(RELEASE, self.path)
        for machine in self.machines.values():
            machine.code = code
        self.admin: Path | None = None
        """The folder with this program's own certificate, once it has one."""

    def command(self, name: str, zone: str) -> list[str]:
        control, metrics = (
            ("--control", self.at(CONTROL, CONTROL_PORT)),
            ("--metrics", f"0.0.0.0:{METRICS_PORT}"),
        )
        if name in _NODES:
            return ["storage_node", "--az", zone, "--listen", f"0.0.0.0:{NODE_PORT}", *metrics]
        if name in INSTANCES:
            words = ["db_instance", "--az", zone, *control, "--listen", f"0.0.0.0:{INSTANCE_PORT}", *metrics]
            return [*words, "--sql", self.at(name, SQL_PORT), "--password-file", str(self.password_file)]
        if name == _ENDPOINTS:
            return ["endpoints", *control, "--names", "0.0.0.0:53"]
        words = [
            "control_plane",
            "--listen",
            f"0.0.0.0:{CONTROL_PORT}",
            *metrics,
            *self.members(_NODES, INSTANCES),
        ]
        return [*words, "--reader-endpoint", self.at(_ENDPOINTS, _READER_PORT)]

    def status(self) -> dict[str, Any] | None:
        """From the field that both releases fill."""
        reply = self._ask(lambda client: client.ask(StatusRequest(), StatusReply))
        return None if reply is None else json.loads(reply.json)

    def control(self) -> ControlClient:
        return ControlClient(ControlTarget(self.at(CONTROL, CONTROL_PORT), self.admin))

    def sixfold(self, *words: str, tls: Path | None = None) -> subprocess.CompletedProcess[str]:
        """A command of this release. `tls`: the folder with its certificate."""
        line = [sys.executable, "-m", "sixfold", *words, "--control", self.at(CONTROL, CONTROL_PORT)]
        environment = {**os.environ, "SIXFOLD_TLS": str(tls or ""), "SIXFOLD_TOKEN": ""}
        return subprocess.run(line, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=120)

    def must(self, *words: str, tls: Path | None = None) -> None:
        done = self.sixfold(*words, tls=tls)
        assert done.returncode == 0, f"sixfold {' '.join(words)}: {done.stdout}{done.stderr}"

    def certificate(self, name: str) -> Path:
        folder = self.path / "tls" / name
        self.must("security", "certificate", "--out", str(folder), name)
        return folder

    def reader_endpoint_answers(self) -> bool:
        try:
            self.dialect.connect(
                str(self.network.address(_ENDPOINTS)), _READER_PORT, 3, self.password
            ).close()
        except ERRORS:
            return False
        return True


class Upgrade:
    """The steps of a rolling upgrade, and the write outage that each one caused."""

    def __init__(self, cluster: OldCluster, probe: WriteProbe) -> None:
        self._cluster = cluster
        self._probe = probe
        self.gaps: dict[str, float] = {}
        """By step: the longest time without a commit."""
        self.surprises: list[str] = []

    def roll(self, title: str, order: list[str], options: Callable[[str], list[str]]) -> None:
        """Replace each process. The writer first switches over, if possible to an instance that is already replaced."""
        cluster, done = self._cluster, []
        for name in order:
            if name == cluster.writer():
                to = next(each for each in (*done, *INSTANCES) if each in INSTANCES and each != name)
                self.step(f"{title}: failover to {to}", partial(self._fail_over, to), new_writers=1)
            self.step(f"{title}: {name}", partial(self._replace, name, options(name)))
            done.append(name)

    def step(self, title: str, action: Callable[[], object], new_writers: int = 0) -> float:
        def reconcile() -> None:
            action()
            wait_until(lambda: is_complete(self._cluster), f"a complete cluster after `{title}`", 90)
            wait_until(self._cluster.reader_endpoint_answers, f"the reader endpoint after `{title}`", 90)

        epoch = self._cluster.epoch()
        gap_s = self.gaps[title] = self._probe.gap_during(reconcile)
        print(f"{title:40}{gap_s:5.1f} s without a commit", flush=True)
        if (began := self._cluster.epoch() - epoch) != new_writers:
            self.surprises.append(f"{title}: {began} writers began, and not {new_writers}")
        return gap_s

    def _replace(self, name: str, options: list[str]) -> None:
        cluster = self._cluster
        cluster.machines[name].replace(ROOT, *options)
        listening = ("ip", "netns", "exec", cluster.network.namespace(name), "ss", "-Hltn")
        wait_until(lambda: command(*listening), f"a port of {name}", 90)
        if name in INSTANCES:
            wait_until(lambda: _reads(cluster, name), f"{name} as a reader", 90)

    def _fail_over(self, to: str) -> None:
        self._cluster._ask(lambda client: client.fail_over(to))
        wait_until(lambda: self._cluster.writer() == to, f"{to} as the writer", 90)


def _reads(cluster: OldCluster, name: str) -> bool:
    try:
        cluster.connect(name, reads=True).close()
    except ERRORS:
        return False
    return True


def _perform(cluster: OldCluster, seed: int | None) -> list[Finding]:
    history, rng, ledger = History(), random.Random(seed), start(cluster)
    load, probe = Load(cluster, history, Gate(), ledger, rng), WriteProbe(cluster.connect)
    upgrade = Upgrade(cluster, probe)

    def order() -> list[str]:
        names = [CONTROL, *_NODES, _ENDPOINTS, *sorted(INSTANCES, key=cluster.writer().__eq__)]
        return names if seed is None else rng.sample(names, len(names))

    upgrade.roll("this release", order(), lambda _: [])
    upgrade.roll("certificate", order(), lambda name: ["--tls", str(cluster.certificate(name))])
    cluster.admin = cluster.certificate("admin")
    upgrade.step("secure", partial(_secure, cluster))
    longest = max(upgrade.gaps, key=upgrade.gaps.__getitem__)
    failover_s = probe.gap_during(partial(_lose_writer, cluster))
    note = (
        f"{upgrade.gaps[longest]:.1f} s at `{longest}`; the failover of a lost writer took {failover_s:.1f} s"
    )
    return [
        Finding("writers", upgrade.surprises),
        Finding(
            "longest gap", ["longer than a failover"] if upgrade.gaps[longest] > failover_s else [], note
        ),
        *final_findings(cluster, ledger, history, load, probe),
    ]


def final_findings(
    cluster: BaseCluster, ledger: Ledger, history: History, load: Load, probe: WriteProbe
) -> list[Finding]:
    """Stop the clients, and check the data."""
    load.end()
    probe.stop()
    return [
        Finding("processes", [f"{each.name} ended: {each.last_output}" for each in cluster.exits()]),
        Finding("pulse", [f"lost: {lost[:5]}"] if (lost := probe.lost()) else [], f"{probe.rows} rows"),
        wait_until_converged(cluster),
        scrub_all(cluster),
        *check_all(cluster, ledger, history, load.clients),
    ]


def _secure(cluster: OldCluster) -> None:
    cluster.must("security", "require-tls", tls=cluster.admin)
    folders = [cluster.path / "tls" / name for name in cluster.machines]
    wait_until(
        lambda: not any(read_policy(each).accepts_plain for each in folders), "all to refuse plain", 90
    )
    assert "only TLS" in cluster.sixfold("status").stderr


def _lose_writer(cluster: OldCluster) -> None:
    """For comparison: the writer is cut off until another one writes."""
    writer, epoch = cluster.writer(), cluster.epoch()
    with ExitStack() as repairing:
        for direction in (TO_HOST, FROM_HOST):
            repairing.callback(cluster.network.lose(writer, direction))
        wait_until(lambda: cluster.epoch() > epoch, "another writer", 90)


def report(findings: list[Finding]) -> int:
    """Print the findings, and return the exit status."""
    for finding in findings:
        print_finding(finding)
    return int(any(finding.violations for finding in findings))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.machines.upgrade", description=__doc__)
    parser.add_argument("--seed", type=int, help="replace the processes in a random order")
    seed = parser.parse_args().seed
    return run_with_cluster(OldCluster, lambda it: report(_perform(it, seed)), _LOGS, EngineName.POSTGRES)


if __name__ == "__main__":
    sys.exit(main())
