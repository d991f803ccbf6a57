"""pgbench's workloads, and what one run of pgbench says."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.commands import run
from bench.errors import BenchFailed
from bench.processes import cpu_seconds, until_idle
from bench.side import PROGRAMS, Side

SCALE: Final = 10
"""A million accounts, some 150 MB."""

THREADS_MAX: Final = 2
LATE_S_MAX: Final = 90.0
"""After its time pgbench waits for its clients' last answers."""

_TPS: Final = re.compile(r"^tps = ([\d.]+) \(without initial", re.MULTILINE)
_PROCESSED: Final = re.compile(r"^number of transactions actually processed: (\d+)", re.MULTILINE)
_FAILED: Final = re.compile(r"^number of failed transactions: ([1-9]\d*)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Workload:
    name: str
    clients: int
    goal: float
    """The ratio to PostgreSQL that Sixfold aims at."""
    options: tuple[str, ...] = ()


TPCB_16: Final = Workload("TPC-B, 16 clients", 16, 1.6)
WORKLOADS: Final = (
    Workload("TPC-B, 1 client", 1, 1.4),
    TPCB_16,
    Workload("TPC-B, 64 clients", 64, 1.6),
    Workload("TPC-B -N, 1 client", 1, 1.5, ("-N",)),
    Workload("TPC-B -N, 16 clients", 16, 1.7, ("-N",)),
    Workload("selects -S, 8 clients", 8, 1.0, ("-S",)),
)


@dataclass(frozen=True, slots=True)
class Reported:
    transactions: int
    tps: float
    cpu_ms: float
    """CPU time of all the database's processes for a transaction, without pgbench's."""


def fill(side: Side, inside: Sequence[str] = ()) -> None:
    """Create pgbench's tables. `inside`: the command that runs a program on the database's host."""
    run([*inside, PROGRAMS / "pgbench", "-i", "-q", "-s", str(SCALE), side.dsn])


def measure(side: Side, workload: Workload, seconds: int, inside: Sequence[str] = ()) -> Reported:
    """Raises BenchFailed unless every transaction was answered."""
    words: list[str | Path] = [PROGRAMS / "pgbench", "-M", "prepared", "-T", str(seconds), *workload.options]
    words += ["-c", str(workload.clients), "-j", str(min(workload.clients, THREADS_MAX)), side.dsn]
    before = cpu_seconds(side.pids())
    text = run([*inside, *words], timeout_s=seconds + LATE_S_MAX)
    until_idle(side.pids(), longest_s=3, look_s=0.2)  # copies that are behind still work for this run
    cpu_s = cpu_seconds(side.pids()) - before
    if failed := _FAILED.search(text):
        raise BenchFailed(f"pgbench: {failed[1]} transactions failed")
    processed = _PROCESSED.search(text)
    if processed is None or processed[1] == "0":
        raise BenchFailed("pgbench: no transaction was answered")
    transactions = int(processed[1])
    return Reported(transactions, tps_of(text), 1000 * cpu_s / transactions)


def tps_of(text: str) -> float:
    """Transactions a second, from what pgbench printed."""
    if (tps := _TPS.search(text)) is None:
        raise BenchFailed("pgbench: it did not say how many transactions it made")
    return float(tps[1])
