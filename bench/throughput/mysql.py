"""Compares Sixfold's MySQL with plain ones that wait for two of two semi-synchronous replicas, and for three of five.

    make bench NAME=mysql                                    read-write on a busy database, for five minutes a side
    make bench NAME=mysql ARGS="--only ."                    also two clients that update single rows
    make bench NAME=mysql ARGS="--small"                     short rounds on a small database, in about 5 minutes
    make bench NAME=mysql ARGS="--quick --only write-only"   a smoke test
    make bench NAME=mysql ARGS="--keep /var/tmp/kept"        reuses the filled databases
    make bench NAME=mysql ARGS="--before ../older"           also measures another checkout

It needs sysbench. A ratio above 1 means that Sixfold is better. docs/reference/benchmarks.md describes the method.
"""

import argparse
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from bench.databases import sysbench
from bench.databases.cluster_state import Cluster, until
from bench.databases.mysql_plain import PlainMySql, plain_mysql, settings_of
from bench.databases.mysql_side import MySqlSide, SixfoldMySql, fetched_server, first_answer
from bench.databases.peers import MYSQL_PEERS, Peer
from bench.databases.side import HOST
from bench.harness.errors import BenchFailed
from bench.harness.rounds import percentile, spread
from bench.harness.sample import Sample, observe
from bench.harness.script import (
    add_comparison_options,
    data_folder,
    matching,
    parse_comparison,
    parser_of,
    positive,
    report,
    say,
)
from bench.harness.turns import take_turns
from bench.throughput import mysql_waits, sustained
from bench.throughput.comparison import Comparison
from runtime.network.addresses import host_and_port

PORT_STEP: Final = 100
BUSY_WORK: Final = "read-write, 16 threads"
BUSY_WORKS: Final = {
    BUSY_WORK: (sysbench.READ_WRITE, 16),
    "single-row updates, 2 threads": (sysbench.UPDATE, 2),
}

Start = Callable[[], AbstractContextManager[MySqlSide]]


class Measurements:
    """The MySQL workloads. Each public method measures one, and adds its rows to the tables."""

    def __init__(
        self,
        settings: argparse.Namespace,
        tables: Comparison,
        plain: PlainMySql,
        ours: Sequence[SixfoldMySql],
    ) -> None:
        self._settings = settings
        self._tables = tables
        self._ours = ours
        self._sides: list[MySqlSide] = [plain, *ours]

    def throughput(self, name: str, workload: str, threads: int) -> None:
        def sample(side: MySqlSide) -> Sample:
            load = partial(sysbench.work, side, workload, threads, self._settings.seconds)
            found = observe(side, self._sides, load, probes_lag=workload == sysbench.WRITE_ONLY)
            say(f"{name}: {side.name}: {found.value:,.0f} tps")
            return found

        self._tables.add(name, "tps", take_turns(self._sides, self._settings.rounds, sample))

    def lag(self, name: str) -> None:
        sample = partial(mysql_waits.lags_ms, self._settings.seconds)
        sides = take_turns(self._sides, self._settings.waits, sample)
        for percent in (50, 95):
            theirs, *versions = ([percentile(lags, percent) for lags in rounds] for rounds in sides)
            self._add_waits(f"{name}, p{percent}", "ms", versions, f"{spread(theirs, 1)} ms")

    def wait(self, name: str, seconds: Callable[[SixfoldMySql], float]) -> None:
        self._add_waits(name, "s", take_turns(self._ours, self._settings.waits, seconds))

    def _add_waits(self, name: str, unit: str, versions: Sequence[Sequence[float]], theirs: str = "") -> None:
        for label, ours in zip((name, "... before"), versions, strict=False):
            self._tables.results.add(label, "", f"{spread(ours, 1)} {unit}", theirs)
            say(f"{label}: {spread(ours, 1)} {unit}")


WORKS: Final[dict[str, Callable[[Measurements, str], None]]] = {
    "write-only, 1 thread": partial(Measurements.throughput, workload=sysbench.WRITE_ONLY, threads=1),
    "write-only, 16 threads": partial(Measurements.throughput, workload=sysbench.WRITE_ONLY, threads=16),
    "point selects, 8 threads": partial(Measurements.throughput, workload=sysbench.POINT_SELECT, threads=8),
    "reader lag without load": Measurements.lag,
    "writer killed to the next commit": partial(Measurements.wait, seconds=mysql_waits.failover_s),
    "clone to the first query": partial(Measurements.wait, seconds=mysql_waits.clone_s),
    "backtrack to the first query": partial(Measurements.wait, seconds=mysql_waits.backtrack_s),
}


def _sixfolds(settings: argparse.Namespace, folder: Path) -> Iterator[SixfoldMySql]:
    yield SixfoldMySql(folder / "sixfold", settings.base_port)
    if settings.before:
        yield SixfoldMySql(folder / "before", settings.base_port + 2 * PORT_STEP, settings.before.resolve())


@contextmanager
def _busy_sixfold(side: SixfoldMySql, scale: int) -> Iterator[MySqlSide]:
    side.delete_local_caches()  # or a turn would depend on the one before it
    try:
        side.up(1, "--set", f"innodb_buffer_pool_size={sustained.third_mib(scale)}M", *side.cache_options())
        until(Cluster(side).all_serve)
        yield side
    finally:
        side.down()


@contextmanager
def _plain(
    settings: argparse.Namespace, folder: Path, options: Sequence[str], peer: Peer
) -> Iterator[PlainMySql]:
    port, starts_again = settings.base_port + PORT_STEP, bool(settings.keep) or settings.sustained
    with plain_mysql(
        folder / peer.folder, port, fetched_server(), options, peer, keeps_data=starts_again
    ) as plain:
        yield plain
        if not plain.waits_for_replicas():
            raise BenchFailed(
                "the plain MySQL has committed without its replicas, so the results are invalid"
            )


def _sustained(settings: argparse.Namespace, comparison: Comparison, temporary: Path) -> None:
    """Fill each database once, and then measure with only one of them running at a time."""

    def turn(workload: str, threads: int, side: MySqlSide, seconds: int) -> Sample:
        load = partial(sysbench.work, side, workload, threads, seconds, tables)
        return sustained.sample(side, load)

    chosen = matching(settings.only or BUSY_WORK, BUSY_WORKS)
    folder = data_folder(settings.keep, temporary, f"sysbench-{settings.scale}")
    tables = sysbench.tables_at(settings.scale)
    ours: list[Start] = [partial(_busy_sixfold, side, settings.scale) for side in _sixfolds(settings, folder)]
    with ours[0]() as side:
        options = _shared_settings(side)
        _fill(side, tables)
    peers: list[Start] = [partial(_plain, settings, folder, options, peer) for peer in settings.peers]
    for start in peers + ours[1:]:
        with start() as side:
            _fill(side, tables)
    for work in chosen:
        name, each = (
            f"{work}, {settings.seconds} s at scale {settings.scale}",
            partial(turn, *BUSY_WORKS[work]),
        )
        sustained.compare(
            comparison,
            name,
            peers + ours,
            settings.rounds,
            settings.seconds,
            each,
            summarizes=work == chosen[0],
        )


def _shared_settings(ours: MySqlSide) -> list[str]:
    options = settings_of(ours)
    say(f"settings of both: {' '.join(options)}")
    return options


def _short_rounds(settings: argparse.Namespace, tables: Comparison, temporary: Path) -> None:
    """Measure with all databases running, and one at a time under load."""
    chosen = matching(settings.only, WORKS)
    folder = data_folder(settings.keep, temporary, "sysbench")
    with ExitStack() as stack:
        say("starting the databases")
        ours = list(_sixfolds(settings, folder))
        for each in ours:
            stack.callback(each.down)
            each.up(readers=1)
        plain = stack.enter_context(_plain(settings, folder, _shared_settings(ours[0]), settings.peers[0]))
        sides: list[MySqlSide] = [plain, *ours]
        for side in sides:
            _prepare(side)
        os.sync()
        for name in chosen:
            WORKS[name](Measurements(settings, tables, plain, ours), name)


def _fill(side: MySqlSide, tables: sysbench.Tables) -> None:
    if not mysql_waits.is_set_up(side):
        say(f"filling sysbench's tables: {side.name}")
        sysbench.fill(side, tables)
    mysql_waits.set_up(side)


def _prepare(side: MySqlSide) -> None:
    _fill(side, sysbench.SMALL)
    mysql_waits.until_caught_up(side)
    host, port = host_and_port(side.reader())
    for server in ((side.port, HOST), (port, host)):
        for warm_up in ("sum(length(c)) FROM sbtest1", "sum(k) FROM sbtest1 FORCE INDEX (k_1)"):
            first_answer(f"SELECT {warm_up}", *server)


def measure(settings: argparse.Namespace, comparison: Comparison, temporary: Path) -> None:
    sysbench.check_installed()
    (_sustained if settings.sustained else _short_rounds)(settings, comparison, temporary)


def main() -> int:
    parser = parser_of("bench.throughput.mysql", __doc__)
    add_comparison_options(parser)
    parser.add_argument("--scale", type=positive, help="of the busy database; the default of 100 is 1.5 GB")
    parser.add_argument("--waits", type=positive, help="rounds of each wait; implies --small (default 3)")
    parser.add_argument("--quick", action="store_true", help="one round of 2 s")
    small, quick = (
        {"seconds": 3, "rounds": 5, "waits": 3},
        {"seconds": 2, "rounds": 1, "waits": 1, "scale": 1},
    )
    settings = parse_comparison(parser, None, small, quick, MYSQL_PEERS)
    comparison = Comparison(*(peer.name for peer in settings.peers))
    section = sustained.section_of("mysql-sustained", settings.seconds) if settings.sustained else "mysql"
    return report(
        {section: comparison.tables}, settings, partial(measure, settings, comparison), fetched_server
    )


if __name__ == "__main__":
    raise SystemExit(main())
