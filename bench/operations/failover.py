"""Measures readers and failover: the downtime, the time until a reader shows a commit, and the cost of readers.

make bench NAME=failover ARGS="--failovers 50 --sizes 10MB,5GB"
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from statistics import median, quantiles
from typing import Any, Final

import psycopg

from bench.databases import killed_writer
from bench.databases.load import SETUP, copy_rows
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.errors import BenchFailed
from bench.harness.processes import until_idle
from bench.harness.script import parser_of, report, say
from bench.harness.tables import TextTable
from clients.as_json import json_object
from cluster.engine import Login
from control_plane.state.models.core import WriterTerm
from operations.deployment.control_client import ControlClient
from runtime.network.addresses import host_and_port
from sixfold.local.layout import parse_size
from volume.errors import VolumeError

CLIENTS: Final = 8
RATE: Final = 1000
"""Commits per second while a reader's lag is measured."""

LOAD_S: Final = 3.0
THROUGHPUT_S: Final = 8.0
PROBES: Final = 200
RETRY_S: Final = 0.05
DEADLINE_S: Final = 180.0
READERS: Final = (0, 1, 3)
PICTURE_STEP_S: Final = 0.25
PICTURE_BEFORE_S: Final = 2.0
PICTURE_S: Final = 8.0
BARS: Final = " ▁▂▃▄▅▆▇█"


class Load:
    """Clients that insert rows, and reconnect when their server is lost."""

    def __init__(self, dsn: str, rate: float) -> None:
        self.commits: list[float] = []
        """The time at which each commit was acknowledged."""
        self._dsn = dsn
        self._pause_s = CLIENTS / rate if rate else 0.0
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(CLIENTS)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _run(self) -> None:
        while not self._stop.is_set():
            try:
                with psycopg.connect(self._dsn, autocommit=True, connect_timeout=2) as connection:
                    self._insert(connection)
            except psycopg.Error:
                time.sleep(RETRY_S)

    def _insert(self, connection: psycopg.Connection[Any]) -> None:
        next_s = time.monotonic()
        while not self._stop.is_set():
            connection.execute("INSERT INTO bench_commit (v) VALUES (1)")
            self.commits.append(time.monotonic())
            next_s = max(next_s + self._pause_s, time.monotonic() - 1.0)
            time.sleep(max(0.0, next_s - time.monotonic()))


@contextmanager
def load(side: SixfoldSide, rate: float = 0.0) -> Iterator[Load]:
    running = Load(side.dsn, rate)
    try:
        yield running
    finally:
        running.stop()


class Cluster:
    """The queries that the measurements send to the control plane."""

    def __init__(self, side: SixfoldSide) -> None:
        self._control = side.folder.load().control.address

    def newest(self) -> WriterTerm:
        with ControlClient(self._control) as control:
            return control.writers()[0]

    def epoch(self) -> int:
        with ControlClient(self._control) as control:
            return control.status().epoch

    def instances(self) -> list[dict[str, Any]]:
        with ControlClient(self._control) as control:
            return [json_object(each) for each in control.status().instances]

    def all_serve(self) -> bool:
        return all(each["state"] == "ok" for each in self.instances())


def until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while True:
        try:
            if condition():
                return
        except VolumeError:
            pass  # the control plane is busy: retry
        if time.monotonic() > deadline_s:
            raise BenchFailed("the cluster did not reach the expected state in time")
        time.sleep(RETRY_S)


def fail_over(cluster: Cluster, running: Load, fault: Callable[[str], object]) -> tuple[float, float]:
    """Cause a failover. Return when it began, and the longest time without a commit after that."""
    until(cluster.all_serve)
    time.sleep(LOAD_S)
    writer, epoch, began_s = cluster.newest().writer, cluster.epoch(), time.monotonic()
    fault(writer)
    # Another instance opens the volume, or the killed one is back before any is promoted.
    until(lambda: cluster.epoch() > epoch and cluster.all_serve())
    served_s = time.monotonic()
    until(lambda: running.commits[-1] > served_s)
    times = [began_s, *sorted(each for each in running.commits if each > began_s)]
    return began_s, max(after - before for before, after in pairwise(times))


def picture(commits: Sequence[float], began_s: float) -> str:
    """Draw the throughput during a failover, with one character for each quarter of a second."""
    steps = [0] * round(PICTURE_S / PICTURE_STEP_S)
    for commit in commits:
        step = int((commit - began_s + PICTURE_BEFORE_S) / PICTURE_STEP_S)
        if 0 <= step < len(steps):
            steps[step] += 1
    most = max([*steps, 1])
    bars = "".join(BARS[-(-count * (len(BARS) - 1) // most)] for count in steps)
    fault = round(PICTURE_BEFORE_S / PICTURE_STEP_S)
    return f"{bars[:fault]}|{bars[fault:]}  {PICTURE_S:.0f} s; | is the fault, █ {most / PICTURE_STEP_S:.0f} commits/s"


def seen_after_s(side: SixfoldSide, reader: str) -> list[float]:
    """Measure the times from a commit's acknowledgement until the reader shows it."""
    host, port = host_and_port(reader)
    found = []
    with (
        side.connect() as writer,
        psycopg.connect(
            host=host, port=port, user=Login().user, dbname=Login().database, autocommit=True
        ) as reading,
    ):
        for number in range(PROBES):
            writer.execute("UPDATE bench_seen SET number = %s", (number,))
            began_s = time.monotonic()
            while reading.execute("SELECT number FROM bench_seen").fetchone() != (number,):
                pass
            found.append(time.monotonic() - began_s)
    return found


def add(table: TextTable, what: str, seconds: Sequence[float], unit: str = "s") -> None:
    factor, digits = (1000, 1) if unit == "ms" else (1, 2)
    p99 = quantiles(seconds, n=100, method="inclusive")[98] if len(seconds) > 1 else seconds[0]
    table.add(what, *(f"{factor * each:.{digits}f} {unit}" for each in (median(seconds), p99, max(seconds))))


def measure_readers(side: SixfoldSide, table: TextTable) -> None:
    cluster = Cluster(side)
    for readers in READERS:
        while len(cluster.instances()) <= readers:
            side.command("instances", "add")
        until(cluster.all_serve)
        say(f"{readers} readers")
        with load(side) as running:
            time.sleep(THROUGHPUT_S)
        table.add(
            f"commits per second, readers: {readers}", f"{len(running.commits) / THROUGHPUT_S:.0f}", "", ""
        )
        if readers:
            reader = next(each["sql_address"] for each in cluster.instances() if each["role"] == "reader")
            with load(side, RATE):
                add(
                    table,
                    f"reader lag at {RATE:,} commits per second, readers: {readers}",
                    seen_after_s(side, reader),
                    "ms",
                )


def measure_failovers(side: SixfoldSide, table: TextTable, count: int) -> None:
    cluster = Cluster(side)
    for what, fault, times in (
        ("writer killed to the next commit", lambda writer: killed_writer.kill(side, writer), count),
        ("planned failover", lambda _: side.command("failover"), max(2, count // 5)),
    ):
        took = []
        with load(side) as running:
            for number in range(1, times + 1):
                began_s, took_s = fail_over(cluster, running, fault)
                took.append(took_s)
                say(f"{what}, {number}: {took_s:.2f} s")
            time.sleep(PICTURE_S - PICTURE_BEFORE_S)
        say(picture(running.commits, began_s))
        add(table, what, took)


def measure_new_readers(side: SixfoldSide, table: TextTable, sizes: Sequence[int]) -> None:
    cluster, loaded = Cluster(side), 0
    for size in sizes:
        with side.connect() as connection:
            copy_rows(connection, size - loaded, random_bytes=0)
            connection.execute("VACUUM")
            # A new reader replays the WAL since the last checkpoint, which is at most a minute's.
            connection.execute("CHECKPOINT")
        until_idle(side.pids())
        loaded, took = size, []
        for _ in range(3):
            before = {each["id"] for each in cluster.instances()}
            began_s = time.monotonic()
            side.command("instances", "add")
            took.append(time.monotonic() - began_s)
            (added,) = {each["id"] for each in cluster.instances()} - before
            side.command("instances", "remove", added)
        add(table, f"start of a new reader, {size / 1e6:,.0f} MB", took)


def measure(folder: Path, port: int, failovers: int, sizes: Sequence[int], table: TextTable) -> None:
    with sixfold_side(folder / "sixfold", port, "512MB") as side:
        side.up(readers=1)
        with side.connect() as connection:
            connection.execute(SETUP)
            connection.execute("CREATE TABLE bench_commit (id bigserial PRIMARY KEY, v bigint NOT NULL)")
            connection.execute("CREATE TABLE bench_seen AS SELECT -1 AS number")
        measure_new_readers(side, table, sizes)
        measure_readers(side, table)
        measure_failovers(side, table, failovers)


def main() -> int:
    parser = parser_of("bench.operations.failover", __doc__)
    parser.add_argument("--failovers", type=int, default=50, help="default %(default)s")
    parser.add_argument("--sizes", default="10MB,5GB", help="for new readers (default %(default)s)")
    settings = parser.parse_args()
    sizes = [parse_size(size) for size in settings.sizes.split(",")]
    table = TextTable(("Measurement", "Median", "p99", "Maximum"))
    return report(
        {"failover": [table]},
        settings,
        lambda folder: measure(folder, settings.base_port, settings.failovers, sizes, table),
    )


if __name__ == "__main__":
    raise SystemExit(main())
