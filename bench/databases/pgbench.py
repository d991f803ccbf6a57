"""pgbench's workloads, and the results of one run."""

import re
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psycopg

from bench.databases.side import PROGRAMS, Side, value_of
from bench.harness.commands import follow, run
from bench.harness.errors import BenchFailed
from bench.harness.processes import cpu_seconds, until_idle
from bench.harness.rounds import PERCENTILES, percentile
from bench.harness.sample import INTERVAL_S, Progress, Run

SCALE: Final = 10
"""A million accounts, about 150 MB."""

ROWS_PER_PAGE: Final = 61
FILL_S_MAX: Final = 1800.0
THREADS_MAX: Final = 2
LATE_S_MAX: Final = 90.0
"""How long pgbench may wait for its clients' last answers after its run time."""

_TPS: Final = re.compile(r"^tps = ([\d.]+) \(without initial", re.MULTILINE)
_PROCESSED: Final = re.compile(r"^number of transactions actually processed: (\d+)", re.MULTILINE)
_PROGRESS: Final = re.compile(r"progress: ([\d.]+) s, ([\d.]+) tps")
_FAILED: Final = re.compile(r"^number of failed transactions: ([1-9]\d*)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Workload:
    """A pgbench workload: its number of clients and its options."""

    name: str
    clients: int
    options: tuple[str, ...] = ()

    @property
    def writes(self) -> bool:
        return "-S" not in self.options


TPCB_16: Final = Workload("TPC-B, 16 clients", 16)
READ_HEAVY: Final = Workload(
    "read-heavy, 16 clients",
    16,
    ("-b", "tpcb-like@1", "-f", f"{Path(__file__).with_name('read_heavy.sql')}@9"),
)
WORKLOADS: Final = (
    Workload("TPC-B, 1 client", 1),
    TPCB_16,
    Workload("TPC-B, 64 clients", 64),
    Workload("TPC-B -N, 1 client", 1, ("-N",)),
    Workload("TPC-B -N, 16 clients", 16, ("-N",)),
    Workload("selects -S, 8 clients", 8, ("-S",)),
)


@dataclass(frozen=True, slots=True)
class PgbenchResult:
    """The throughput and CPU time of one pgbench run."""

    transactions: int
    tps: float
    cpu_ms: float
    """The CPU time of all the database's processes per transaction, without pgbench's."""


def fill(side: Side, inside: Sequence[str] = (), scale: int = SCALE, fillfactor: int = 100) -> None:
    """Create pgbench's tables. `inside` is the command prefix that runs a program on the database's host."""
    options = ["-i", "-q", f"--scale={scale}", f"--fillfactor={fillfactor}"]
    run([*inside, PROGRAMS / "pgbench", *options, side.dsn], timeout_s=FILL_S_MAX)


def is_filled(side: Side) -> bool:
    with psycopg.connect(side.dsn) as connection:
        # pgbench creates this index last.
        return value_of(connection, "SELECT to_regclass('pgbench_accounts_pkey')") is not None


def vacuum(side: Side) -> None:
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute("VACUUM (INDEX_CLEANUP off) pgbench_accounts")


def warm_up(side: Side) -> None:
    """Read all accounts, and change each of their pages once.

    Afterwards, the pages are in shared_buffers, and PostgreSQL has logged its full-page images.
    """
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute("SET enable_seqscan = off")  # a sequential scan leaves little in shared_buffers
        connection.execute(
            f"UPDATE pgbench_accounts SET abalance = abalance WHERE aid > 0 AND aid % {ROWS_PER_PAGE} = 0"
        )


def work(side: Side, workload: Workload, seconds: int, progress: Progress | None = None) -> Run:
    """Run the workload, and record the latency of every transaction."""
    with tempfile.TemporaryDirectory(prefix="sixfold-pgbench-") as folder:
        done = _run(
            side, workload, seconds, options=("--log", f"--log-prefix={folder}/log"), progress=progress
        )
        logs = (log.read_text() for log in Path(folder).iterdir())
        return done._replace(latencies_ms=latencies_of("".join(logs)))


def latencies_of(log: str) -> list[float]:
    """Return the PERCENTILES of the latencies in a log of pgbench, in milliseconds."""
    latencies_us = sorted(int(line.split()[2]) for line in log.splitlines())
    return [percentile(latencies_us, each) / 1000 for each in PERCENTILES]


def measure(side: Side, workload: Workload, seconds: int, inside: Sequence[str] = ()) -> PgbenchResult:
    """Run the workload, and record the database's CPU time."""
    before = cpu_seconds(side.pids())
    done = _run(side, workload, seconds, inside)
    until_idle(side.pids(), longest_s=3, sample_s=0.2)  # lagging copies still work for this run
    return PgbenchResult(
        done.transactions, done.tps, 1000 * (cpu_seconds(side.pids()) - before) / done.transactions
    )


def _run(
    side: Side,
    workload: Workload,
    seconds: int,
    inside: Sequence[str] = (),
    options: Sequence[str] = (),
    progress: Progress | None = None,
) -> Run:
    """Run pgbench. Raises BenchFailed unless every transaction has succeeded."""

    def on_line(line: str) -> None:
        if progress and (found := _PROGRESS.match(line)):
            progress(round(float(found[1])), float(found[2]))

    words: list[str | Path] = [PROGRAMS / "pgbench", "-M", "prepared", "-T", str(seconds), *workload.options]
    words += [f"--progress={INTERVAL_S}"] if progress else []
    words += [*options, "-c", str(workload.clients), "-j", str(min(workload.clients, THREADS_MAX)), side.dsn]
    text = follow([*inside, *words], on_line, seconds + LATE_S_MAX)
    if failed := _FAILED.search(text):
        raise BenchFailed(f"pgbench: {failed[1]} transactions failed")
    processed = _PROCESSED.search(text)
    if processed is None or processed[1] == "0":
        raise BenchFailed("pgbench: no transaction completed")
    return Run(int(processed[1]), tps_of(text))


def tps_of(text: str) -> float:
    """Parse the transactions per second from pgbench's output."""
    if (tps := _TPS.search(text)) is None:
        raise BenchFailed("pgbench: its output has no throughput")
    return float(tps[1])
