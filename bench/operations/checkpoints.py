"""Measures the throughput and the failover time of a busy PostgreSQL for several checkpoint intervals.

    make bench NAME=checkpoints
    make bench NAME=checkpoints ARGS="--intervals 3,10 --rounds 3"

An interval is the least time from the end of a checkpoint to the start of the next. The throughput is that of whole cycles
from one checkpoint to another. The writer is killed half a cycle after a checkpoint, when the WAL to replay has its mean size.
"""

import argparse
import time
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.databases.busy import Ask, BusyDatabase, Clients, busy_databases, clients
from bench.databases.cluster_state import Cluster, until
from bench.harness.errors import BenchFailed
from bench.harness.rounds import spread
from bench.harness.script import parser_of, positive, report, say
from bench.harness.tables import TextTable
from bench.harness.turns import order
from bench.operations.busy_recovery import BusyRecovery
from db_instance.engines.postgres.primary import SHARE_OF_TIMEOUT

COLUMNS: Final = (
    "Interval, s",
    "`checkpoint_timeout`, s",
    "Cycle, s",
    "Throughput, tps",
    "Blocks written per transaction",
    "WAL to replay, MB",
    "Failover, s",
)
_DIGITS: Final = (1, 0, 2, 1, 1)

_INTERVALS_S: Final = range(2, 121)
"""PostgreSQL refuses the timeout of a shorter interval, and the wait for a longer one would time out."""

_POLL_S: Final = 0.2
_REDO: Final = "SELECT redo_lsn FROM pg_control_checkpoint()"
_TO_REPLAY: Final = "SELECT pg_current_wal_lsn() - redo_lsn FROM pg_control_checkpoint()"
_WRITES: Final = "sixfold_fast_path_table_writes_total"


class Turn(NamedTuple):
    """The results for one interval."""

    cycle_s: float
    tps: float
    blocks: float
    replayed_mb: float
    failover_s: float


def _timeout_s(interval_s: int) -> int:
    return round(interval_s / SHARE_OF_TIMEOUT)


def _await_checkpoint(ask: Ask) -> None:
    def has_moved() -> bool:
        time.sleep(_POLL_S)
        return bool(ask(_REDO) != before)

    before = ask(_REDO)
    until(has_moved)


def _turn(settings: argparse.Namespace, database: BusyDatabase, running: Clients, interval_s: int) -> Turn:
    side, cluster, recovery = database.side, Cluster(database.side), BusyRecovery(database, checks=False)
    time.sleep(settings.warm_up)
    until(cluster.all_serve)
    writer = cluster.newest().writer
    with database.session(side.folder.load().endpoint) as ask:
        ask(f"ALTER SYSTEM SET checkpoint_timeout = {_timeout_s(interval_s)}")
        ask("SELECT pg_reload_conf()")
        ask("CHECKPOINT")
        began_s, cycles, writes = time.monotonic(), 0, side.writer_metrics(writer)[_WRITES]
        while (seconds := time.monotonic() - began_s) < settings.seconds:
            _await_checkpoint(ask)
            cycles += 1
        writes = side.writer_metrics(writer)[_WRITES] - writes
        time.sleep(seconds / cycles / 2)
        replayed_mb = float(ask(_TO_REPLAY)) / 1e6
    if not (tps := running.tps(began_s, began_s + seconds)):
        raise BenchFailed("the load had no throughput")
    return Turn(seconds / cycles, tps, writes / seconds / tps, replayed_mb, recovery.kill().seconds)


def measure(settings: argparse.Namespace, table: TextTable, temporary: Path) -> None:
    (database,) = busy_databases(settings, "postgres", temporary)
    found: dict[int, list[Turn]] = {each: [] for each in settings.intervals}
    with database.running():
        database.fill()
        try:
            with clients(database) as running:
                time.sleep(settings.warm_up)
                for at in order(len(settings.intervals), settings.rounds):
                    interval_s = settings.intervals[at]
                    found[interval_s].append(turn := _turn(settings, database, running, interval_s))
                    say(f"{interval_s} s: {turn.tps:,.0f} tps, and a failover of {turn.failover_s:.1f} s")
        finally:  # other benchmarks may use the kept database
            database.ask(database.side.folder.load().endpoint, "ALTER SYSTEM RESET checkpoint_timeout")
    for interval_s, turns in found.items():
        table.add(
            str(interval_s), str(_timeout_s(interval_s)), *map(spread, zip(*turns, strict=True), _DIGITS)
        )


def intervals(text: str) -> list[int]:
    found = [int(each) for each in text.split(",")]
    if not all(each in _INTERVALS_S for each in found):
        raise argparse.ArgumentTypeError(
            f"an interval must have {_INTERVALS_S[0]} to {_INTERVALS_S[-1]} seconds"
        )
    return found


def main() -> int:
    parser = parser_of("bench.operations.checkpoints", __doc__)
    parser.add_argument(
        "--intervals", type=intervals, default="3,7,15,30", help="in seconds (default %(default)s)"
    )
    parser.add_argument("--scale", type=positive, default=25, help="as pgbench's (default %(default)s)")
    parser.add_argument(
        "--seconds", type=positive, default=25, help="at least, of a turn (default %(default)s)"
    )
    parser.add_argument(
        "--warm-up", type=positive, default=15, help="seconds before a turn (default %(default)s)"
    )
    parser.add_argument("--rounds", type=positive, default=1, help="(default %(default)s)")
    parser.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="keep the filled database there, and reuse it"
    )
    settings, table = parser.parse_args(), TextTable(COLUMNS)
    return report({"checkpoints": [table]}, settings, partial(measure, settings, table))


if __name__ == "__main__":
    raise SystemExit(main())
