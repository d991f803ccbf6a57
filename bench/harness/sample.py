"""Observes a database during one run of a load generator: CPU time, reader lag, and commits on the fast path."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from bench.harness.lag import Replication, probing
from bench.harness.processes import CpuMeter, ProcessClass, cpu_seconds, until_idle
from bench.harness.turns import RunningDatabase

CATCH_UP_S_MAX: Final = 10.0
INTERVAL_S: Final = 10

Progress = Callable[[int, float], None]
"""Takes the end of an interval, in seconds since the load began, and its transactions per second."""


class Commits(NamedTuple):
    """Counters of Sixfold's writer."""

    total: float
    fast_path: float


class ObservedDatabase(RunningDatabase, Protocol):
    """A running database whose processes, commits and replication can be observed."""

    name: str

    def classes(self) -> dict[int, ProcessClass]:
        """Return the class of each of `pids`."""
        ...

    def commits(self) -> Commits | None:
        """Return the commit counters; None if the database does not count commits on a fast path."""
        ...

    def backlog(self) -> float | None:
        """Return the compaction backlog of the storage node that has the largest; None without storage nodes."""
        ...

    def replication(self) -> AbstractContextManager[Replication | None]:
        """Connect to the writer and a reader. Yields None if there is no reader."""
        ...


class Run(NamedTuple):
    """What a load generator has reported."""

    transactions: int
    tps: float
    latencies_ms: Sequence[float] = ()
    """One for each of `rounds.PERCENTILES`."""


class Interval(NamedTuple):
    """INTERVAL_S of a run."""

    end_s: int
    tps: float
    backlog: float | None = None


@dataclass(frozen=True, slots=True)
class Sample:
    """What one database did in one turn."""

    value: float
    cpu_us: Mapping[ProcessClass, float] = field(default_factory=dict)
    """CPU time per transaction, or per unit of another workload."""
    latencies_ms: Sequence[float] = ()
    lags_ms: Sequence[float] = ()
    fast_path_share: float | None = None
    resting_cores: float | None = None
    """The cores that the other databases used during this turn."""
    checkpoints: int | None = None
    intervals: Sequence[Interval] = ()


def observe(
    side: ObservedDatabase,
    sides: Sequence[RunningDatabase],
    load: Callable[[], Run],
    *,
    probes_lag: bool = True,
    meter: CpuMeter | None = None,
) -> Sample:
    """Run `load` against `side`. `sides` are all databases that are running. `load` may read `meter`."""
    classes, resting = side.classes(), [pid for each in sides if each is not side for pid in each.pids()]
    meter = meter or CpuMeter(classes)
    with meter.polling(), ExitStack() as stack:
        replication = stack.enter_context(side.replication()) if probes_lag else None
        commits, cpu_s = side.commits(), meter.read()
        resting_s, began_s = cpu_seconds(resting), time.monotonic()
        lags_ms = stack.enter_context(probing(replication)) if replication else []
        run = load()
        resting_cores = (cpu_seconds(resting) - resting_s) / (time.monotonic() - began_s)
    with meter.polling():
        until_idle(list(classes), CATCH_UP_S_MAX, sample_s=0.2)  # lagging copies still work for this run
    cpu_us = {
        kind: 1e6 * (seconds - cpu_s[kind]) / run.transactions
        for kind, seconds in meter.read().items()
        if seconds
    }
    share = fast_path_share(commits, side.commits())
    return Sample(run.tps, cpu_us, run.latencies_ms, lags_ms, share, resting_cores if resting else None)


def fast_path_share(before: Commits | None, after: Commits | None) -> float | None:
    if before is None or after is None or after.total <= before.total:
        return None
    return (after.fast_path - before.fast_path) / (after.total - before.total)
