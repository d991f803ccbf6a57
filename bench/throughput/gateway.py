"""Measures the gateway and auto-pause: downtime in failovers, CPU time, throughput, and the time to resume."""

import os
import shutil
import statistics
import subprocess
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from bench.databases import pgbench
from bench.databases.side import HOST, PROGRAMS
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.commands import run, start
from bench.harness.errors import BenchFailed
from bench.harness.processes import cpu_seconds, until_idle
from bench.harness.rounds import spread
from bench.harness.script import add_wait_option, parser_of, report, say
from bench.harness.tables import TextTable
from clients.deployment.access import control_address
from clients.deployment.control_client import ControlClient
from clients.deployment.sql_target import is_taken
from cluster.engine import Login
from cluster.processes import DesiredState
from control_plane.failover.rules import STEADY_S
from proto import clusters_pb2 as pb
from runtime import pids
from runtime.network.addresses import host_and_port

CLIENTS: Final = 4
WAIT_S_MAX: Final = 60.0
STATEMENTS: Final = {
    "`select 1`, prepared": "SELECT 1",
    "1,000 rows of 100 bytes": "SELECT repeat('x', 100) FROM generate_series(1, 1000)",
}

_BOUNCER_PORT: Final = 900
"""PgBouncer's port, as an offset from the base port."""


class Proxy(NamedTuple):
    """A running proxy: its connection string and its process."""

    dsn: str
    pid: int


@dataclass
class Bench:
    """The deployment, options and result table that all measurements of this script share."""

    side: SixfoldSide
    control: ControlClient
    table: TextTable
    settings: Namespace

    def described(self) -> pb.Cluster:
        return self.control.ask(pb.DescribeRequest(), pb.DescribeReply).cluster[0]

    def writer(self) -> pb.Instance:
        return next((it for it in self.described().instance if it.writes and it.serves), pb.Instance())

    def add(self, what: str, values: list[float], unit: str, digits: int = 2) -> None:
        self.table.add(what, f"{spread(values, digits)} {unit}")

    def pgbench(self, dsn: str, clients: int, seconds: int, *options: str) -> float:
        """Run pgbench, and return its transactions per second."""
        words = ["-n", "-M", "prepared", "-T", str(seconds), "-c", str(clients), "-j", "2", *options, dsn]
        return pgbench.tps_of(run([PROGRAMS / "pgbench", *words]))


@contextmanager
def _proxies(bench: Bench) -> Iterator[dict[str, Proxy]]:
    """Yield the gateway and, if it is installed, PgBouncer, which also uses one server process for each session."""
    process = pids.find(bench.side.folder, "endpoints")
    if process is None:
        raise BenchFailed("the process `endpoints` does not run")
    gateway = {"the gateway": Proxy(bench.side.dsn, process.pid)}
    if not (program := shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")):
        say("PgBouncer is not installed, so its rows are left out")
        yield gateway
        return
    port, file = bench.settings.base_port + _BOUNCER_PORT, bench.side.folder.path.parent / "pgbouncer.ini"
    # PgBouncer refuses to run as root, and only the deployment's owner logs in without a password.
    bench.side.command("security", "rotate-passwords")
    password = bench.side.folder.password_file.read_text().strip()
    file.touch(0o600)
    file.write_text(_bouncer_settings(bench.writer().sql, port, password))
    with start([program, "--quiet", file], output=subprocess.DEVNULL) as bouncer:
        try:
            _until(lambda: is_taken(f"{HOST}:{port}"))
            yield {**gateway, "PgBouncer": Proxy(f"{bench.side.dsn} port={port}", bouncer.pid)}
        finally:
            bouncer.terminate()


def _bouncer_settings(writer: str, port: int, password: str) -> str:
    host, writer_port = host_and_port(writer)
    return (
        f"[databases]\n* = host={host} port={writer_port} user={Login().user} password='{password}'\n"
        f"[pgbouncer]\nlisten_addr = {HOST}\nlisten_port = {port}\nunix_socket_dir =\n"
        "auth_type = any\npool_mode = session\n" + "user = nobody\n" * (os.geteuid() == 0)
    )


def cpu(bench: Bench) -> None:
    """Measure the CPU time of each proxy's process per statement."""
    script, seconds = bench.side.folder.path / "statement.sql", max(1, bench.settings.seconds - 1)
    with _proxies(bench) as proxies:
        until_idle(bench.side.pids(), longest_s=10, sample_s=0.5)
        for name, sql in STATEMENTS.items():
            script.write_text(sql)
            found: dict[str, list[float]] = {each: [] for each in proxies}
            for who in _turns(list(proxies), bench.settings.rounds):
                before_s = cpu_seconds([proxies[who].pid])
                tps = bench.pgbench(proxies[who].dsn, CLIENTS, seconds, "-f", str(script))
                found[who].append(1e6 * (cpu_seconds([proxies[who].pid]) - before_s) / tps / seconds)
            for who, values in found.items():
                bench.add(f"CPU of {who}: {name}", values, "µs", digits=0)


def throughput(bench: Bench) -> None:
    pgbench.fill(bench.side)
    host, port = host_and_port(bench.writer().sql)
    with _proxies(bench) as proxies:
        dsns = {who: each.dsn for who, each in proxies.items()}
        dsns["direct"] = f"{bench.side.dsn} host={host} port={port}"
        for name, options in {"TPC-B": (), "`-S`": ("-S",)}.items():
            tps: dict[str, list[float]] = {who: [] for who in dsns}
            until_idle(bench.side.pids(), longest_s=10, sample_s=0.5)
            bench.pgbench(dsns["direct"], 16, 1, *options)  # fills the caches
            for who in _turns(list(dsns), bench.settings.rounds):
                tps[who].append(bench.pgbench(dsns[who], 16, bench.settings.seconds, *options))
            own = tps.pop("the gateway")
            for who, theirs in tps.items():
                ratios = [ours / other for ours, other in zip(own, theirs, strict=True)]
                rates = f"{statistics.median(own):,.0f} against {statistics.median(theirs):,.0f} tps"
                bench.table.add(f"{name}, 16 clients, ratio to {who}", f"{spread(ratios)}: {rates}")


def _turns(names: list[str], rounds: int) -> list[str]:
    """Return the order of the runs. Every second round is reversed, so that a drift favours no side."""
    return [name for number in range(rounds) for name in names[:: -1 if number % 2 else 1]]


def gaps(bench: Bench) -> None:
    bench.side.command("instances", "add")
    with bench.side.connect() as connection:
        connection.execute("CREATE TABLE gaps (n int)")
    for name in ("planned failover", "writer killed"):
        found: list[float] = []
        errors = 0
        for _ in range(bench.settings.rounds):
            if name == "writer killed":
                time.sleep(STEADY_S)  # else the control plane backs off between failed writers
            _until(lambda: all(each.serves for each in bench.described().instance))
            until_idle(bench.side.pids(), longest_s=2, sample_s=0.3)
            gap_s, failed = _one_failover(bench, kill=name == "writer killed")
            found, errors = [*found, gap_s], errors + failed
        bench.add(f"downtime: {name} ({errors} errors in {len(found)} runs)", found, "s")
    for each in bench.described().instance:
        if not each.writes:
            bench.side.command("instances", "remove", each.name)


class _Inserter(threading.Thread):
    """A client that inserts rows, and records its commit times and errors."""

    def __init__(self, dsn: str) -> None:
        super().__init__(daemon=True)
        self.times: list[float] = []
        self.errors = 0
        self.ended = False
        self._dsn = dsn

    def run(self) -> None:
        while not self.ended:
            try:
                with psycopg.connect(self._dsn, autocommit=True) as connection:
                    while not self.ended:
                        connection.execute("INSERT INTO gaps VALUES (1)")
                        self.times.append(time.monotonic())
                        time.sleep(0.01)
            except psycopg.Error:
                self.errors += 1
                time.sleep(0.01)


def _one_failover(bench: Bench, *, kill: bool) -> tuple[float, int]:
    """Cause a failover. Return the longest time between two commits of one client, and the errors of all clients."""
    clients, old = [_Inserter(bench.side.dsn) for _ in range(CLIENTS)], bench.writer().name
    try:
        for each in clients:
            each.start()
        _until(lambda: all(len(each.times) > 10 for each in clients))
        if kill:
            bench.control.set_wanted(old, DesiredState.KILLED)
        else:
            bench.control.fail_over("")
        _until(lambda: bench.writer().name not in ("", old))
        served_s = time.monotonic()
        _until(lambda: all(each.times[-1] > served_s for each in clients))
    finally:
        for each in clients:
            each.ended = True
    bench.control.set_wanted(old, DesiredState.RUNNING)
    gap_s = max(after - before for each in clients for before, after in pairwise(each.times))
    return gap_s, sum(each.errors for each in clients)


def pauses(bench: Bench) -> None:
    bench.side.command("clusters", "set", "--min-acu", "0", "--pause-after", "1s")
    found = []
    for _ in range(bench.settings.rounds + 2):
        _until_paused(bench)
        began_s = time.monotonic()
        with psycopg.connect(f"{bench.side.dsn} connect_timeout=60") as connection:
            connection.execute("SELECT 1")
            found.append(time.monotonic() - began_s)
    bench.add("resume, to the first query", found, "s")
    _until_paused(bench)
    say(f"waiting {bench.settings.wait} s until the storage nodes have finished their background work")
    time.sleep(bench.settings.wait)
    processes, seconds, found = bench.side.pids(), 5, []  # the meter polls every five seconds
    for _ in range(bench.settings.rounds):
        before_s = cpu_seconds(processes)
        time.sleep(seconds)
        found.append(1000 * (cpu_seconds(processes) - before_s) / seconds)
    bench.add("CPU of all processes while paused", found, "ms/s", digits=1)
    bench.side.command("clusters", "set", "--min-acu", "0.5")
    bench.side.connect().close()


def _until_paused(bench: Bench) -> None:
    names = [each.name for each in bench.described().instance]
    _until(lambda: bench.described().paused and not any(pids.find(bench.side.folder, it) for it in names))
    time.sleep(1)


def _until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + WAIT_S_MAX
    while not condition():
        if time.monotonic() > deadline_s:
            raise BenchFailed(f"the cluster did not reach the expected state within {WAIT_S_MAX:.0f} s")
        time.sleep(0.1)


PARTS: Final = {"cpu": cpu, "pauses": pauses, "gaps": gaps, "throughput": throughput}
"""The auto-pauses come before any failover, because an instance that was a reader already knows which pages a start
needs."""


def measure(settings: Namespace, table: TextTable, folder: Path) -> None:
    with sixfold_side(folder / "sixfold", settings.base_port, "256MB") as side:
        side.up(0, "--gateway")
        with ControlClient(control_address(side.folder.path)) as control:
            for name in settings.only or PARTS:
                say(name)
                PARTS[name](Bench(side, control, table, settings))


def main() -> int:
    parser = parser_of("bench.throughput.gateway", __doc__)
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument(
        "--seconds", type=int, default=3, help="of each turn of pgbench (default %(default)s)"
    )
    add_wait_option(parser)
    parser.add_argument("--only", action="append", choices=PARTS)
    settings, table = parser.parse_args(), TextTable(("Measurement", "Median (range)"))
    return report({"gateway": [table]}, settings, partial(measure, settings, table))


if __name__ == "__main__":
    raise SystemExit(main())
