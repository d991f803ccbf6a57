"""Observes a deployment for some seconds of a load that keeps running."""

import time
from collections.abc import Mapping
from typing import Final, NamedTuple

from bench.databases.busy import Clients
from bench.databases.sixfold_side import PAGES_READ, SixfoldSide
from bench.harness.processes import CpuMeter, ProcessClass, of_writers_machine

_COUNTERS: Final = {
    "pages from storage": PAGES_READ,
    "pages from the local cache": "sixfold_local_cache_hits_total",
    "table writes on the fast path": "sixfold_fast_path_table_writes_total",
    "commits": "sixfold_commits_total",
    "commits on the fast path": "sixfold_fast_path_commits_total",
}


class Window(NamedTuple):
    """The throughput, and what one transaction has cost."""

    tps: float
    cpu_us: Mapping[ProcessClass, float]
    counts: Mapping[str, float]
    """The growth of the writer's counters, by metric."""

    def __str__(self) -> str:
        cpu = {"all": sum(self.cpu_us.values()), "writer's machine": of_writers_machine(self.cpu_us)}
        cpu |= {str(kind): us for kind, us in self.cpu_us.items() if us}
        times = ", ".join(f"{name} {us:,.0f}" for name, us in cpu.items())
        counts = ", ".join(f"{self.counts[metric]:.2f} {name}" for name, metric in _COUNTERS.items())
        return f"{self.tps:,.0f} tps\n    CPU, µs: {times}\n    the writer, per transaction: {counts}"


def watch(side: SixfoldSide, running: Clients, seconds: float, writer: str = "") -> Window:
    """Observe the next seconds. After a failover, `writer` must name the new writer."""
    before = side.writer_metrics(writer)
    meter, began_s = CpuMeter(side.classes(writer)), time.monotonic()
    with meter.polling():
        time.sleep(seconds)
    cpu_s, ended_s = meter.read(), time.monotonic()
    after, tps = side.writer_metrics(writer), running.tps(began_s, ended_s)
    transactions = max(1.0, tps * (ended_s - began_s))
    return Window(
        tps,
        {kind: 1e6 * used_s / transactions for kind, used_s in cpu_s.items()},
        {name: (after.get(name, 0) - before.get(name, 0)) / transactions for name in _COUNTERS.values()},
    )
