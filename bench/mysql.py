"""Sixfold's MySQL beside a plain MySQL with two semi-synchronous replicas: the same work for both, in one run.

    make bench-mysql                                   everything, in about 5 minutes; needs sysbench
    make bench-mysql ARGS="--quick --only write-only"  to see that it works
    make bench-mysql ARGS="--before ../older"          also measures the Sixfold of another checkout

Sixfold runs as `make up ENGINE=mysql` starts it, with one reader. The plain servers have the same programs and settings
(mysql_plain.py), and all clients use TCP on loopback. The databases take turns in each round. A ratio above 1 means that
Sixfold does better. Waits have goals of their own; a plain MySQL has no failover, clone or backtrack.
"""

import argparse
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench import mysql_waits, sysbench
from bench.errors import BenchFailed
from bench.mysql_plain import PlainMySql, plain_mysql, settings_of
from bench.mysql_side import MySqlSide, SixfoldMySql, fetched_server
from bench.rounds import spread, verdict_below
from bench.script import parser_of, report, say
from bench.tables import TextTable
from bench.turns import compared, take_turns

PORT_STEP: Final = 100
WAIT_GOAL_S: Final = 3
LAG_95_GOAL_MS: Final = 20
_COLUMNS: Final = ("work", "ratio (range)", "goal", "Sixfold", "MySQL", "CPU: Sixfold", "CPU: MySQL")


class Comparison:
    """Each public method measures one work, and adds its lines to the table."""

    def __init__(
        self, settings: argparse.Namespace, table: TextTable, plain: PlainMySql, ours: Sequence[SixfoldMySql]
    ) -> None:
        self._settings = settings
        self._table = table
        self._ours = ours
        self._sides: list[MySqlSide] = [plain, *ours]

    def throughput(self, name: str, workload: str, threads: int, goal: float) -> None:
        sample = partial(sysbench.measure, workload, threads, self._settings.seconds)
        theirs, *versions = take_turns(self._sides, self._settings.rounds, sample)
        self._add(name, [compared(ours, theirs, "tps", goal) for ours in versions])

    def lag(self, name: str, writers: int, goal_ms: float) -> None:
        sample = partial(mysql_waits.lags_ms, writers, self._settings.seconds)
        sides = take_turns(self._sides, self._settings.waits, sample)
        for label, figure, goal in (("median", median, goal_ms), ("95 %", _p95, LAG_95_GOAL_MS)):
            theirs, *versions = ([figure(lags) for lags in rounds] for rounds in sides)
            self._add(f"{name}, {label}", [_waited(ours, goal, "ms", theirs) for ours in versions])

    def wait(self, name: str, seconds: Callable[[SixfoldMySql], float]) -> None:
        versions = take_turns(self._ours, self._settings.waits, seconds)
        self._add(name, [_waited(ours, WAIT_GOAL_S, "s") for ours in versions])

    def _add(self, name: str, versions: Sequence[Sequence[str]]) -> None:
        for label, cells in zip((name, "... before"), versions, strict=False):
            self._table.add(label, *cells)
            say("   ".join(self._table.rows[-1]))


def _p95(values: Sequence[float]) -> float:
    return sorted(values)[len(values) * 95 // 100]


def _waited(ours: Sequence[float], goal: float, unit: str, theirs: Sequence[float] = ()) -> list[str]:
    values = [f"{spread(side, 1)} {unit}" if side else "" for side in (ours, theirs)]
    return ["", verdict_below(ours, goal, unit), *values, "", ""]


Measure = Callable[[Comparison, str], None]

WORKS: Final[dict[str, Measure]] = {
    "write-only, 1 thread": partial(Comparison.throughput, workload=sysbench.WRITE_ONLY, threads=1, goal=1.2),
    "write-only, 16 threads": partial(
        Comparison.throughput, workload=sysbench.WRITE_ONLY, threads=16, goal=1.5
    ),
    "point selects, 8 threads": partial(
        Comparison.throughput, workload=sysbench.POINT_SELECT, threads=8, goal=1
    ),
    "lag of a reader, quiet": partial(Comparison.lag, writers=0, goal_ms=3),
    "lag of a reader beside 4 writing clients": partial(Comparison.lag, writers=4, goal_ms=5),
    "writer killed to the next commit": partial(Comparison.wait, seconds=mysql_waits.failover_s),
    "clone to the first query": partial(Comparison.wait, seconds=mysql_waits.clone_s),
    "backtrack to the first query": partial(Comparison.wait, seconds=mysql_waits.backtrack_s),
}


def _sixfolds(settings: argparse.Namespace, folder: Path) -> Iterator[SixfoldMySql]:
    yield SixfoldMySql(folder / "sixfold", settings.base_port)
    if settings.before:
        yield SixfoldMySql(folder / "before", settings.base_port + 2 * PORT_STEP, settings.before.resolve())


def measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    if not (chosen := [name for name in WORKS if re.search(settings.only, name)]):
        raise BenchFailed(f"--only matches none of these: {'; '.join(WORKS)}")
    sysbench.check_installed()
    with ExitStack() as stack:
        say("the databases start")
        ours = list(_sixfolds(settings, folder))
        for each in ours:
            stack.callback(each.down)
            each.up(readers=1)
        options = settings_of(ours[0].port)
        say(f"settings of both: {' '.join(options)}")
        port = settings.base_port + PORT_STEP
        plain = stack.enter_context(plain_mysql(folder / "mysql", port, fetched_server(), options))
        sides: list[MySqlSide] = [plain, *ours]
        for side in sides:
            _fill(side)
        os.sync()
        for name in chosen:
            WORKS[name](Comparison(settings, table, plain, ours), name)
        if not plain.waits_for_replicas():
            raise BenchFailed("the plain MySQL has committed without its replicas: its figures do not count")


def _fill(side: MySqlSide) -> None:
    say(f"filling sysbench's table: {side.name}")
    sysbench.fill(side)
    mysql_waits.set_up(side)
    mysql_waits.until_level(side)


def main() -> int:
    parser = parser_of("bench.mysql", __doc__)
    parser.add_argument("--only", metavar="REGEX", default="", help="works whose name matches")
    parser.add_argument("--seconds", type=int, default=3, help="of each turn (default %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="of each workload (default %(default)s)")
    parser.add_argument("--waits", type=int, default=3, help="rounds of each wait (default %(default)s)")
    parser.add_argument(
        "--before", type=Path, metavar="FOLDER", help="a checkout of another version of Sixfold"
    )
    parser.add_argument("--quick", action="store_true", help="one round of 2 s each")
    settings = parser.parse_args()
    if settings.quick:
        settings.seconds, settings.rounds, settings.waits = 2, 1, 1
    table = TextTable(_COLUMNS)
    return report(
        "Sixfold beside MySQL", table, settings.dir, partial(measure, settings, table), fetched_server
    )


if __name__ == "__main__":
    raise SystemExit(main())
