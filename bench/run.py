"""Sixfold beside PostgreSQL with six streaming standbys: the same work for both, in one run.

    make bench                              everything, in about 10 minutes
    make bench ARGS="--quick --only TPC-B"  to see that it works
    make bench ARGS="--before ../older"     also measures the Sixfold of another checkout

Sixfold runs as `make up` starts it, with one reader. All databases have the same programs, shared_buffers and
connections (TCP on loopback), and a commit waits for four of six copies. All run all the time, and one at a time is given
work. They take turns in each round, so that a machine that is slow for a while is slow for all. Each round gives a ratio;
above 1 means that Sixfold does better.
"""

import argparse
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from bench import pgbench
from bench.errors import BenchFailed
from bench.load import SETUP, TABLE, copy_rows
from bench.postgres import postgres_side
from bench.processes import cpu_seconds
from bench.script import parser_of, report, say
from bench.side import Side
from bench.sixfold_side import sixfold_side
from bench.tables import TextTable
from bench.turns import Sample, compared, take_turns
from sixfold.layout import parse_size

POSTGRES_PORT_STEP: Final = 100
"""A Sixfold cluster takes some forty ports from its first on."""


COPY_GOAL: Final = 1.5


@dataclass(frozen=True, slots=True)
class Work:
    """One line of the report."""

    name: str
    unit: str
    sample: Callable[[Side], Sample]
    rounds: int = 1
    goal: float | None = None
    less_is_better: bool = False


def _transactions(workload: pgbench.Workload, seconds: int, side: Side) -> Sample:
    reported = pgbench.measure(side, workload, seconds)
    return Sample(reported.tps, reported.cpu_ms)


def _copy(size_bytes: int, side: Side) -> Sample:
    """Megabytes a second, and the processor time for one of them."""
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute(SETUP)
        before = cpu_seconds(side.pids())
        seconds = copy_rows(connection, size_bytes)
        cpu_s = cpu_seconds(side.pids()) - before
        connection.execute(f"DROP TABLE {TABLE}")
    os.sync()  # the next database must not wait for this one's data
    return Sample(size_bytes / 1e6 / seconds, 1e9 * cpu_s / size_bytes)


def _redo(full_page_writes: str, seconds: int, side: Side) -> Sample:
    """Bytes that one copy receives for a transaction, from one checkpoint to the next."""
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute(f"ALTER SYSTEM SET full_page_writes = {full_page_writes}")
        connection.execute("SELECT pg_reload_conf()")
        in_force = "SELECT full_page_writes FROM pg_control_checkpoint()"
        connection.execute("CHECKPOINT")
        while connection.execute(in_force).fetchone() != (full_page_writes == "on",):
            connection.execute("CHECKPOINT")
        before = side.log_bytes()
        transactions = pgbench.measure(side, pgbench.TPCB_16, seconds).transactions
        connection.execute("CHECKPOINT")
        found = (side.log_bytes() - before) / transactions
        connection.execute("ALTER SYSTEM RESET full_page_writes")
        connection.execute("SELECT pg_reload_conf()")
        return Sample(found)


def works(settings: argparse.Namespace) -> Iterator[Work]:
    for each in pgbench.WORKLOADS:
        yield Work(
            each.name, "tps", partial(_transactions, each, settings.seconds), settings.rounds, each.goal
        )
    for value in ("off", "on"):
        name = f"redo of a TPC-B, full_page_writes={value}"
        yield Work(name, "bytes", partial(_redo, value, settings.seconds), less_is_better=True)
    name = f"COPY of {settings.size / 1e6:,.0f} MB"
    yield Work(name, "MB/s", partial(_copy, settings.size), settings.copies, COPY_GOAL)


def measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    port, buffers = settings.base_port, settings.shared_buffers
    with ExitStack() as stack:
        say("the databases start")
        theirs = stack.enter_context(postgres_side(folder / "postgres", port + POSTGRES_PORT_STEP, buffers))
        ours = [stack.enter_context(sixfold_side(folder / "sixfold", port, buffers))]
        if settings.before:
            before = sixfold_side(
                folder / "before", port + 2 * POSTGRES_PORT_STEP, buffers, settings.before.resolve()
            )
            ours.append(stack.enter_context(before))
        for each in ours:
            each.up(settings.readers)
        sides: list[Side] = [theirs, *ours]
        chosen = [work for work in works(settings) if re.search(settings.only, work.name)]
        for side in sides if any(not work.name.startswith("COPY") for work in chosen) else ():
            say(f"filling pgbench's tables: {side.name}")
            pgbench.fill(side)
        os.sync()
        for work in chosen:
            _add_lines(table, work, sides)
    if any("failed" in row for row in table.rows):
        raise BenchFailed("some work failed; its lines above say why")


def _add_lines(table: TextTable, work: Work, sides: Sequence[Side]) -> None:
    """`sides`: PostgreSQL, Sixfold, and perhaps an older Sixfold."""
    try:
        theirs, *versions = take_turns(sides, work.rounds, work.sample)
    except (BenchFailed, psycopg.Error) as error:
        say(f"{work.name}: {error}")
        table.add(work.name, "failed", "", "", "", "", "")
        return
    for (name, goal), ours in zip(((work.name, work.goal), ("... before", None)), versions, strict=False):
        table.add(name, *compared(ours, theirs, work.unit, goal, less_is_better=work.less_is_better))
        say("   ".join(table.rows[-1]))


def main() -> int:
    parser = parser_of("bench.run", __doc__)
    parser.add_argument("--only", metavar="REGEX", default="", help="lines of the report whose name matches")
    parser.add_argument("--size", type=parse_size, default="1GB", help="of the COPY (default %(default)s)")
    parser.add_argument("--seconds", type=int, default=3, help="of each run of pgbench (default %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="of each workload (default %(default)s)")
    parser.add_argument("--copies", type=int, default=2, help="rounds of the COPY (default %(default)s)")
    parser.add_argument("--readers", type=int, default=1, help="of Sixfold (default %(default)s)")
    parser.add_argument(
        "--before", type=Path, metavar="FOLDER", help="a checkout of another version of Sixfold"
    )
    parser.add_argument("--shared-buffers", default="512MB", help="of each server (default %(default)s)")
    parser.add_argument("--quick", action="store_true", help="a round of 2 s each, COPY of 50 MB")
    settings = parser.parse_args()
    if settings.quick:
        settings.seconds, settings.rounds, settings.copies, settings.size = 2, 1, 1, 50 << 20
    table = TextTable(
        ("work", "ratio (range)", "goal", "Sixfold", "PostgreSQL", "CPU: Sixfold", "CPU: PostgreSQL")
    )
    return report(
        "Sixfold beside PostgreSQL", table, settings.dir, lambda folder: measure(settings, table, folder)
    )


if __name__ == "__main__":
    raise SystemExit(main())
