"""Measures a busy database: minutes of load on tables that are three times as large as the buffers.

Only one database runs at a time, so the background work of one cannot slow down another.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Final, TypeVar

from bench.harness.lag import until_replayed
from bench.harness.processes import CpuMeter, until_idle
from bench.harness.sample import (
    INTERVAL_S,
    Interval,
    ObservedDatabase,
    Progress,
    Run,
    Sample,
    fast_path_share,
    observe,
)
from bench.harness.script import say
from bench.harness.turns import order
from bench.throughput.comparison import Comparison
from bench.throughput.summary import LONG_S, WINDOW_S

SETTLE_S_MAX: Final = 120.0

S = TypeVar("S", bound=ObservedDatabase)


def third_mib(scale: int) -> int:
    """Return a third of the size of the tables, but enough for an engine's buffers."""
    return max(16, scale * 512 // 100)


def section_of(name: str, seconds: int) -> str:
    """Return the name of the result file for a run. Long runs have their own, so that they do not replace short ones."""
    return f"{name}-long" if seconds >= LONG_S else name


def compare(
    comparison: Comparison,
    name: str,
    starts: Sequence[Callable[[], AbstractContextManager[S]]],
    rounds: int,
    seconds: int,
    turn: Callable[[S, int], Sample],
    *,
    summarizes: bool = True,
) -> None:
    """Start each database for each of its turns, and add the workload's rows. `starts` begins with the peers.

    A long run shows whether Sixfold keeps its pace, so a peer's turn is then only five minutes.
    """
    peer_s = WINDOW_S if seconds >= LONG_S else seconds
    samples: list[list[Sample]] = [[] for _ in starts]
    for at in order(len(starts), rounds):
        with starts[at]() as side:
            say(f"{name}: measuring {side.name}")
            samples[at].append(turn(side, peer_s if at < len(comparison.peers) else seconds))
            say(f"{name}: {side.name}: {samples[at][-1].value:,.0f} tps")
    comparison.add(name, "tps", samples)
    if summarizes:
        comparison.summarize(samples)


def settle(side: ObservedDatabase) -> None:
    """Wait until the reader has caught up, and the background work of a load or of an earlier turn has finished."""
    until_replayed(side.replication())
    until_idle(side.pids(), SETTLE_S_MAX, sample_s=1)
    os.sync()


def sample(side: ObservedDatabase, load: Callable[[Progress], Run]) -> Sample:
    """Run `load`, and print a line for each interval that it reports."""
    settle(side)
    recorder = _Recorder(side)
    found = observe(side, [side], partial(load, recorder.add), meter=recorder.meter)
    return replace(found, intervals=recorder.intervals)


class _Recorder:
    """Reads a database's counters at the end of each interval."""

    def __init__(self, side: ObservedDatabase) -> None:
        self.intervals: list[Interval] = []
        self.meter = CpuMeter(side.classes())
        self._side = side
        self._commits = side.commits()
        self._cpu_s = self.meter.read()

    def add(self, end_s: int, tps: float) -> None:
        cpu_s, commits, backlog = self.meter.read(), self._side.commits(), self._side.backlog()
        self.intervals.append(Interval(end_s, tps, backlog))
        parts = [f"{end_s:5} s {tps:7,.0f} tps"]
        if (share := fast_path_share(self._commits, commits)) is not None:
            parts.append(f"fast path {share:4.0%}")
        if backlog is not None:
            parts.append(f"backlog {backlog:3.0f}")
        if tps:
            used = ((kind, seconds - self._cpu_s[kind]) for kind, seconds in cpu_s.items())
            each = (f"{kind} {1e6 * seconds / (tps * INTERVAL_S):,.0f}" for kind, seconds in used if seconds)
            parts.append(f"CPU, µs: {', '.join(each)}")
        say("  ".join(parts))
        self._commits, self._cpu_s = commits, cpu_s
