"""`python -m tests.machines.soak`: two hours on three machines with TLS, encryption, a backup and the gateway.

Clients write through the gateways at half their maximum throughput, to a table that is larger than the buffers.
A fault comes every few minutes, and clones are created and deleted throughout. No acknowledged row may be lost,
resource use and latency must level off, and a restore of the backup must equal the database.

With `--history-budget`, both retention periods have their defaults, and the budget must bound the disks instead.
"""

import argparse
import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from itertools import count
from math import inf
from pathlib import Path
from typing import Final

from cluster.engine import EngineName
from cluster.routing.ports import GATEWAY_PORT
from runtime.network.addresses import host_and_port
from tests.harness.chaos.checks import Finding, check_all, scrub_all, wait_until_converged, wait_until_served
from tests.harness.chaos.clients import Gate
from tests.harness.chaos.history import History
from tests.harness.chaos.injector import Fault, FaultInjector
from tests.harness.chaos.report import Run
from tests.harness.chaos.runner import print_fault, read_options, report_run
from tests.harness.chaos.setup import Load, is_complete, run_with_cluster, start
from tests.harness.chaos.workloads import BankClient, ChurnClient, LedgerReader
from tests.harness.dialects import ERRORS, damage
from tests.harness.hosts import Host
from tests.harness.ledger import ACCOUNTS, BALANCE, Ledger
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import becomes_true, wait_until
from tests.machines import chaos, soak_history, soak_load, usage
from tests.machines.three_machines import ThreeMachines

_CLIENTS: Final = (BankClient, BankClient, LedgerReader, ChurnClient)
_OF_DISKS: Final = (chaos.disk_stalls, chaos.writers_disk_stalls, chaos.disks_are_slow)
FAULTS: Final = [each for each in chaos.FAULTS if each[0] not in _OF_DISKS]
"""These machines have no simulated disks."""
_WINDOW_MINUTES: Final = 10
_WINDOW: Final = f"{_WINDOW_MINUTES} minutes"
"""The retention window, and the backup's retention period. Disk use can level off only after it."""
_LEVELS_OFF_MINUTES: Final = 60
"""A shorter run does not check that resource use levels off."""
_CLONE_INTERVAL_S: Final = 45.0
_DELETED_S_MAX: Final = 300.0
_NEWEST_ROWS: Final = 1_000


class SoakCluster(ThreeMachines):
    """Three machines behind their gateways. The first is never killed, because a restart would hide a leak."""

    SETTING = "Three machines with TLS, encryption, a backup and the gateway"
    TARGET = "soak"
    SCRUB_S_MAX = 600.0
    history_budget = ""

    def start(self) -> None:
        super().start()
        self.backup = str(self._path / "backup")
        if self.history_budget:
            self.hosts[0].must("nodes", "set", "--history-budget", self.history_budget)
            self.hosts[0].must("backups", "enable", self.backup)
        else:
            self.hosts[0].must("clusters", "set", "--retention", _WINDOW)
            self.hosts[0].must("backups", "enable", self.backup, "--keep", _WINDOW)

    def sql_address(self, instance: str) -> tuple[str, int]:
        host, port = super().sql_address(instance)
        return host, port if instance in self.instances else port + GATEWAY_PORT

    @contextmanager
    def down(self, victims: Sequence[Host]) -> Iterator[None]:
        first = self.hosts[0]
        with ExitStack() as undoing:
            if first in victims:
                first.pause()
                undoing.callback(first.resume)
            undoing.enter_context(super().down([host for host in victims if host is not first]))
            yield

    def crashed(self) -> list[str]:
        """Return the id of the process for each crash so far, including those that `exits` expects."""
        return [each["id"] for each in self.events("process.crashed")]

    def check_restore(self, ledger: Ledger) -> Finding:
        """Kill all machines, restore the backup into a new deployment, and compare that with the ledger."""
        (folder := self._path / "restored").mkdir()
        restored = Cluster(folder, engine=self.engine)
        try:
            totals = soak_load.totals(self.connect)
            self.hosts[0].must("backups", "show", "--wait")
            self._stop()
            restored.must(
                "restore", "--from", self.backup, "main", f"--base-port={restored.port}", *self._key
            )
            ledger.connect = partial(self.dialect.connect, "127.0.0.1", restored.port, 30)
            verdict = ledger.verify()
            problems = ([] if verdict else [str(verdict)[:500]]) + damage(ledger.connect)
            if soak_load.totals(ledger.connect) != totals:
                problems.append("the balances differ from the writer's")
        except (AssertionError, subprocess.TimeoutExpired, *ERRORS) as error:
            return Finding("restore", [str(error)])
        finally:
            restored.down()
        return Finding("restore", problems, f"{verdict.rows} rows")


class Cloner(threading.Thread):
    """A thread that creates a clone, checks it, writes to it and deletes it, again and again."""

    def __init__(self, cluster: SoakCluster, ledger: Ledger, timeline: soak_history.Timeline | None) -> None:
        """With a timeline, every other clone is of the earliest restorable time."""
        super().__init__(daemon=True)
        self._timeline = timeline
        self._cluster = cluster
        self._ledger = ledger
        self._had_clone_s = -inf
        self._checked = self.interrupted = 0
        self._violations: list[str] = []
        self._refusal = ""
        self._stopping = threading.Event()
        self.start()

    def had_clone_within(self, seconds: float) -> bool:
        return self._had_clone_s >= time.monotonic() - seconds

    def end(self) -> Finding:
        if not self.is_alive() or not self._checked:
            self._violations.append("clones were not checked throughout")
        self._stopping.set()
        self.join()
        note = f"{self._checked} checked, {self.interrupted} interrupted"
        return Finding("clones", self._violations, note)

    def run(self) -> None:
        for number in count(1):
            if self._stopping.wait(_CLONE_INTERVAL_S):
                return
            name, self._had_clone_s = f"clone{number}", inf
            try:
                found = self._timeline.check_earliest(name) if self._timeline and number % 2 else None
                if found is None:
                    self._check(name)
                self._violations += found or []
                self._checked += 1
            except (AssertionError, subprocess.TimeoutExpired, *ERRORS) as error:
                self.interrupted += 1
                print(f"{name} was interrupted: {' '.join(str(error).split())[-300:]}", flush=True)
            if not becomes_true(partial(self._is_deleted, name), _DELETED_S_MAX, 2.0):
                self._violations.append(f"{name} cannot be deleted: {self._refusal}")
            self._had_clone_s = time.monotonic()

    def _check(self, name: str) -> None:
        cluster, newest = self._cluster, sorted(self._ledger.known())[-_NEWEST_ROWS:]
        endpoint = json.loads(cluster.hosts[0].must("clone", name, "--json"))["endpoint"]
        with cluster.dialect.connect(*host_and_port(endpoint), 30, cluster.password) as clone:
            cluster.dialect.limit_statements(clone, 60)
            rows = clone.execute("SELECT id FROM ledger WHERE id >= %s", (newest[0],)).fetchall()
            total = clone.execute("SELECT sum(balance) FROM account").fetchone()[0]
            if (missing := set(newest) - {row[0] for row in rows}) or total != ACCOUNTS * BALANCE:
                self._violations.append(f"{name} lacks {len(missing)} rows; its balances sum to {total}")
            clone.execute("UPDATE account SET balance = 0")  # the final check shows if this reaches `main`

    def _is_deleted(self, name: str) -> bool:
        """Try once to delete the clone."""
        try:
            self._refusal = self._cluster.hosts[0].run("clusters", "delete", name).stderr
            listed = self._cluster.hosts[0].run("clusters", "--json")
        except subprocess.TimeoutExpired as error:
            self._refusal = str(error)
            return False
        return listed.returncode == 0 and f'"{name}"' not in listed.stdout


def _reporting(fault: Fault) -> Fault:
    """An exception in the fault becomes a violation, so that the run continues."""

    @wraps(fault)
    def inject(injector: FaultInjector) -> bool:
        try:
            return fault(injector)
        except Exception as error:
            injector.violations.append(f"{fault.__name__}: {error!r}")
            return False

    return inject


def _inject_faults(
    injector: FaultInjector, options: argparse.Namespace, begin: float, share: float = 1
) -> Finding:
    """Inject faults until this share of the run has passed."""
    faults = [(_reporting(each), weight) for each, weight in FAULTS if options.fault in (None, each.__name__)]
    alone = [fault for fault, _ in faults]
    seconds = begin + 60 * options.minutes * share - time.monotonic()
    injector.run(faults, alone, seconds, partial(print_fault, begin=begin), options.interval)
    return Finding("faults", injector.violations)


def _run_without_faults(
    cluster: SoakCluster, transfers: soak_load.Transfers, cloner: Cloner, minutes: float
) -> Finding:
    """Let the load run. Nothing may fail or restart, because a restart would hide a leak."""
    epoch, crashes = wait_until(cluster.epoch, "the epoch"), Counter(cluster.crashed())
    time.sleep(60 * minutes)
    problems = [f"{id} crashed" for id in Counter(cluster.crashed()) - crashes] + transfers.errors()
    if wait_until(cluster.epoch, "the epoch") != epoch:
        problems.append("the writer restarted or failed over")
    if cloner.interrupted:
        problems.append(f"{cloner.interrupted} clones failed")
    return Finding("no interruption", problems)


def _check_usage(sampler: usage.Sampler, minutes: float, output: Path) -> Finding:
    problems = [] if sampler.is_alive() else ["the sampling stopped early"]
    sampler.end()
    series = usage.read_series(output / "usage.csv")
    usage.plot(series, output / "usage.png")
    if minutes < _LEVELS_OFF_MINUTES:
        return Finding("usage is sampled", problems, "the run is too short for the check of growth")
    return Finding("usage and latency level off", problems + usage.growing(series), usage.steal_time(series))


def _soak(cluster: SoakCluster, options: argparse.Namespace, output: Path) -> Run:
    history, gate, rng = History(), Gate(), random.Random(options.seed)
    ledger = start(cluster)
    rows = soak_load.fill(cluster, options.scale)
    wait_until(lambda: is_complete(cluster), "a complete cluster after the bulk load", interval_s=1.0)
    load = Load(cluster, history, gate, ledger, rng, _CLIENTS)
    transfers = soak_load.Transfers(cluster, ledger, rng, rows)
    transfers.limit_to_half()

    timeline = soak_history.Timeline(cluster, ledger) if options.history_budget else None
    cloner, injector = Cloner(cluster, ledger, timeline), FaultInjector(cluster, gate, ledger, rng)
    # A clone's own processes and files would look like growth, and its recovery has priority over the load.
    sampler = usage.Sampler(cluster.hosts, output / "usage.csv", transfers.recent, cloner.had_clone_within)
    begin = time.monotonic()
    if options.no_faults:
        findings = [_run_without_faults(cluster, transfers, cloner, options.minutes)]
    else:
        findings = []
        if timeline:
            _inject_faults(injector, options, begin, share=1 / 4)
            findings += [timeline.check_budget_reached(), soak_history.corrupt_a_layer(cluster, rng)]
            findings.append(soak_history.replace_a_machine(cluster))
        findings.append(_inject_faults(injector, options, begin))
    faults_end = time.monotonic()
    findings += [serves := wait_until_served(cluster), cloner.end()]
    findings += [timeline.end()] if timeline else []
    transfers.end()
    load.end()
    end = time.monotonic()

    findings += [_check_usage(sampler, options.minutes, output), transfers.check_rate(begin, faults_end)]
    findings.append(Finding("logs", cluster.bugs()))
    if not serves.violations:
        findings += [wait_until_converged(cluster), scrub_all(cluster)]
        findings += check_all(cluster, ledger, history, [*load.clients, *transfers.clients])
        findings += [soak_load.check_balances(cluster, rows), cluster.check_restore(ledger)]
    samples = [each for each in history.samples if each.begin >= begin]
    results = (samples, injector.records, findings, cluster.exits(), gate.rests)
    mode = "--no-faults" if options.no_faults else f"--interval {options.interval:g}"
    mode += f" --history-budget {options.history_budget}" if options.history_budget else ""
    setting = (cluster.engine, cluster.SETTING, cluster.TARGET, f" --scale {options.scale} {mode}")
    return Run(options.seed, begin, faults_end, end, *results, *setting)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.machines.soak", description=__doc__)
    parser.add_argument("--interval", type=float, default=150.0, help="seconds between faults (default 150)")
    parser.add_argument("--no-faults", action="store_true", help="run only the load and the clones")
    parser.add_argument("--scale", type=int, default=25, help="of the table, as in pgbench (default 25)")
    parser.add_argument("--history-budget", default="", metavar="SIZE", help="of each disk, such as 1GiB")
    options = read_options(parser, FAULTS, minutes=120.0)
    output = options.output or Path("build/soak")
    output.mkdir(parents=True, exist_ok=True)
    print(f"seed {options.seed}", flush=True)
    SoakCluster.history_budget = options.history_budget
    up = ("--segment-size", "128MiB")
    up += ("--set", soak_load.buffers_setting(options.engine, options.scale))
    if options.engine is EngineName.MYSQL:
        up += ("--set", f"binlog_expire_logs_seconds={60 * _WINDOW_MINUTES}")
    return run_with_cluster(
        lambda _prefix, undoing: SoakCluster(undoing, options.engine, up, True),
        lambda cluster: report_run(_soak(cluster, options, output), output),
        options.keep_logs or output / "logs",
        options.engine,
    )


if __name__ == "__main__":
    sys.exit(main())
