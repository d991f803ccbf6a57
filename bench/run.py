"""Compares Sixfold with a PostgreSQL that has six streaming standbys and waits for any four of them.

    make bench                                          short rounds of everything, in about 10 minutes
    make bench ARGS="--quick --only TPC-B"              a smoke test
    make bench ARGS="--keep /var/tmp/kept --only TPC-B" reuses the filled databases
    make bench ARGS="--before ../older"                 also measures another checkout
    make bench ARGS="--sustained"                       TPC-B for five minutes a side, with checkpoints
    make bench ARGS="--sustained --secure"              the same with TLS and encryption at rest, as root
    make bench ARGS="--write"                           records the results in the manual

A ratio above 1 means that Sixfold is better. docs/reference/benchmarks.md describes the method.
"""

import argparse
import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from bench import pgbench, private_network
from bench.comparison import Comparison
from bench.errors import BenchFailed
from bench.lag import lag_ms
from bench.load import SETUP, TABLE, copy_rows
from bench.postgres import PostgresSide
from bench.processes import until_idle
from bench.sample import Run, Sample, observe
from bench.script import add_comparison_options, data_folder, parser_of, positive, report, say
from bench.side import value_of
from bench.sixfold_side import REPOSITORY, SixfoldSide, sixfold_side
from bench.turns import order, take_turns
from db_instance.load_skipping import UNUSED_S
from sixfold.local.layout import parse_size

POSTGRES_PORT_STEP: Final = 100
"""A Sixfold deployment uses about fifty ports from its base port on."""

SETTLE_AFTER_FILL_S_MAX: Final = 120.0
_READER_UNUSED_S: Final = UNUSED_S + 1
"""The benchmark's own queries must not keep a reader from skipping the next COPY."""

_CHECKPOINT_IS_DUE: Final = "SELECT now() - checkpoint_time > '30 s' FROM pg_control_checkpoint()"
_CHECKPOINTS: Final = "SELECT num_timed + num_requested FROM pg_stat_checkpointer"
_PLAINTEXT: Final = """SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
WHERE client_addr IS NOT NULL AND NOT ssl"""

Database = PostgresSide | SixfoldSide
Start = Callable[[], AbstractContextManager[Database]]


@dataclass(frozen=True, slots=True)
class Work:
    """One workload, which is one row of the report."""

    name: str
    unit: str
    sample: Callable[[Sequence[Database], Database], Sample]
    """Takes all running databases, and the one to measure."""
    rounds: int = 1
    less_is_better: bool = False
    needs_tables: bool = True


def _transactions(
    workload: pgbench.Workload, seconds: int, sides: Sequence[Database], side: Database
) -> Sample:
    found = observe(side, sides, partial(pgbench.work, side, workload, seconds), probes_lag=workload.writes)
    # Sixfold's timed checkpoint, once a minute, would otherwise run during the turns of the other databases.
    if isinstance(side, SixfoldSide) and _query(side, _CHECKPOINT_IS_DUE):
        _checkpoint(side)
    return found


def _copy(size_bytes: int, sides: Sequence[Database], side: Database) -> Sample:
    """Measure a COPY in megabytes per second, until a checkpoint is complete and a reader has the rows.

    For the CPU time, a megabyte counts as a transaction.
    """

    def load() -> Run:
        began_s = time.monotonic()
        say(f"{side.name}: committed after {copy_rows(connection, size_bytes):.1f} s")
        connection.execute("CHECKPOINT")
        with side.replication() as replication:
            if replication:
                lag_ms(replication)
        return Run(max(1, round(size_bytes / 1e6)), size_bytes / 1e6 / (time.monotonic() - began_s))

    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute(f"DROP TABLE IF EXISTS {TABLE}")
        connection.execute(SETUP)
        time.sleep(_READER_UNUSED_S if isinstance(side, SixfoldSide) else 0)
        found = observe(side, sides, load, probes_lag=False)
        connection.execute(f"DROP TABLE {TABLE}")
    os.sync()  # the next database must not wait for this one's data
    return found


def _redo(full_page_writes: str, seconds: int, _sides: Sequence[Database], side: Database) -> Sample:
    """Measure the bytes that one copy receives per transaction, from one checkpoint to the next."""
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute(f"ALTER SYSTEM SET full_page_writes = {full_page_writes}")
        try:
            connection.execute("SELECT pg_reload_conf()")
            in_force = "SELECT full_page_writes FROM pg_control_checkpoint()"
            connection.execute("CHECKPOINT")
            while value_of(connection, in_force) != (full_page_writes == "on"):
                connection.execute("CHECKPOINT")
            before = side.log_bytes()
            transactions = pgbench.measure(side, pgbench.TPCB_16, seconds).transactions
            connection.execute("CHECKPOINT")
            return Sample((side.log_bytes() - before) / transactions)
        finally:
            connection.execute("ALTER SYSTEM RESET full_page_writes")
            connection.execute("SELECT pg_reload_conf()")


def works(settings: argparse.Namespace) -> Iterator[Work]:
    for each in pgbench.WORKLOADS:
        yield Work(each.name, "tps", partial(_transactions, each, settings.seconds), settings.rounds)
    for value in ("off", "on"):
        name = f"redo per transaction, full_page_writes={value}"
        yield Work(name, "bytes", partial(_redo, value, settings.seconds), less_is_better=True)
    name = f"COPY of {settings.size / 1e6:,.0f} MB"
    yield Work(name, "MB/s", partial(_copy, settings.size), settings.copies, needs_tables=False)


def _query(side: Database, query: str) -> int:
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        return int(value_of(connection, query))


def _checkpoint(side: Database) -> None:
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute("CHECKPOINT")


@contextmanager
def _postgres(settings: argparse.Namespace, folder: Path) -> Iterator[Database]:
    port = settings.base_port + POSTGRES_PORT_STEP
    side = PostgresSide(folder, port, settings.shared_buffers, tls=settings.secure)
    if not folder.exists():
        folder.mkdir()
        side.make()
    starts_again = bool(settings.keep) or (settings.sustained and settings.rounds > 1)
    with side.running([] if settings.sustained else ["checkpoint_timeout=1h"], keeps_data=starts_again):
        yield side
        side.check_standbys()


@contextmanager
def _sixfold(settings: argparse.Namespace, folder: Path, port: int, code: Path) -> Iterator[Database]:
    with sixfold_side(folder, port, settings.shared_buffers, code) as side:
        (side.up_secure if settings.secure else side.up)(settings.readers)
        yield side


def _starts(settings: argparse.Namespace, folder: Path) -> Iterator[Start]:
    """Yield the functions that start PostgreSQL, Sixfold, and perhaps another version of Sixfold."""
    yield partial(_postgres, settings, folder / "postgres")
    yield partial(_sixfold, settings, folder / "sixfold", settings.base_port, REPOSITORY)
    if settings.before:
        port = settings.base_port + 2 * POSTGRES_PORT_STEP
        yield partial(_sixfold, settings, folder / "before", port, settings.before.resolve())


def _prepare(settings: argparse.Namespace, side: Database) -> None:
    """Bring a new or kept database into the state in which measurements begin."""
    if settings.secure and _query(side, _PLAINTEXT):
        raise BenchFailed(f"{side.name} has connections without TLS, so the results would be invalid")
    if not pgbench.is_filled(side):
        say(f"filling pgbench's tables: {side.name}")
        pgbench.fill(side, scale=settings.scale)
    if not settings.sustained:
        # A reader without a connection would skip the warm-up as a bulk load, and begin with empty buffers.
        with side.replication() as replication:
            if replication:
                lag_ms(replication)
            pgbench.warm_up(side)
            if replication:
                lag_ms(replication)
    if settings.sustained or isinstance(side, SixfoldSide):
        _checkpoint(side)
    with side.replication() as replication:
        if replication:
            lag_ms(replication)
    os.sync()


def _short_rounds(settings: argparse.Namespace, comparison: Comparison, starts: Sequence[Start]) -> None:
    """Measure with all databases running, and one at a time under load."""
    if not (chosen := [work for work in works(settings) if re.search(settings.only, work.name)]):
        raise BenchFailed(f"--only matches none of these: {'; '.join(work.name for work in works(settings))}")
    with ExitStack() as stack:
        say("starting the databases")
        sides = [stack.enter_context(start()) for start in starts]
        for side in sides if any(work.needs_tables for work in chosen) else ():
            _prepare(settings, side)
        failed = [work.name for work in chosen if not _compare(comparison, work, sides)]
    if failed:
        raise BenchFailed(f"these workloads failed: {'; '.join(failed)}")


def _compare(comparison: Comparison, work: Work, sides: Sequence[Database]) -> bool:
    """Add the rows of one workload. Return whether it succeeded."""

    def sample(side: Database) -> Sample:
        found = work.sample(sides, side)
        say(f"{work.name}: {side.name}: {found.value:,.0f} {work.unit}")
        return found

    try:
        samples = take_turns(sides, work.rounds, sample)
    except (BenchFailed, psycopg.Error) as error:
        say(f"{work.name}: {error}")
        return False
    comparison.add(work.name, work.unit, samples, less_is_better=work.less_is_better)
    return True


def _sustained(settings: argparse.Namespace, comparison: Comparison, starts: Sequence[Start]) -> None:
    """Measure with only one database running at a time."""
    name = f"{pgbench.TPCB_16.name}, {settings.seconds} s at scale {settings.scale}"
    samples: list[list[Sample]] = [[] for _ in starts]
    for at in order(len(starts), settings.rounds):
        with starts[at]() as side:
            _prepare(settings, side)
            until_idle(side.pids(), SETTLE_AFTER_FILL_S_MAX, sample_s=1)
            say(f"{name}: measuring {side.name}")
            checkpoints = _query(side, _CHECKPOINTS)
            found = observe(side, [side], partial(pgbench.work, side, pgbench.TPCB_16, settings.seconds))
            samples[at].append(replace(found, checkpoints=_query(side, _CHECKPOINTS) - checkpoints))
            say(f"{name}: {side.name}: {found.value:,.0f} tps")
    comparison.add(name, "tps", samples)


def measure(settings: argparse.Namespace, comparison: Comparison, temporary: Path) -> None:
    if settings.secure:
        private_network.enter()
    name = f"pgbench-{settings.scale}{'-secure' if settings.secure else ''}"
    starts = list(_starts(settings, data_folder(settings.keep, temporary, name)))
    (_sustained if settings.sustained else _short_rounds)(settings, comparison, starts)


def parse_settings(words: Sequence[str] | None = None) -> argparse.Namespace:
    parser = parser_of("bench.run", __doc__)
    add_comparison_options(parser)
    parser.add_argument(
        "--sustained", action="store_true", help="TPC-B, 16 clients: 1 round of 300 s at scale 100"
    )
    parser.add_argument(
        "--secure", action="store_true", help="TLS on both sides, and Sixfold's encryption at rest"
    )
    parser.add_argument("--scale", type=positive, help=f"of pgbench's tables (default {pgbench.SCALE})")
    parser.add_argument("--size", type=parse_size, default="1GB", help="of the COPY (default %(default)s)")
    parser.add_argument("--copies", type=positive, default=2, help="rounds of the COPY (default %(default)s)")
    parser.add_argument("--readers", type=int, default=1, help="of Sixfold (default %(default)s)")
    parser.add_argument("--shared-buffers", default="512MB", help="of each server (default %(default)s)")
    parser.add_argument("--quick", action="store_true", help="one round of 2 s, and a COPY of 50 MB")
    parser.set_defaults(seconds=3, rounds=5, scale=pgbench.SCALE)
    modes = parser.parse_args(words)
    if modes.sustained and modes.only:
        parser.error("--sustained has only one workload, so --only does not apply")
    if modes.sustained:
        parser.set_defaults(seconds=300, rounds=1, scale=100)
    if modes.quick:
        parser.set_defaults(seconds=2, rounds=1, scale=pgbench.SCALE, copies=1, size=50 << 20)
    return parser.parse_args(words)


def main() -> int:
    settings, comparison = parse_settings(), Comparison("PostgreSQL")
    section = ("sustained" if settings.sustained else "commits") + ("-secure" if settings.secure else "")
    return report({section: comparison.tables}, settings, partial(measure, settings, comparison))


if __name__ == "__main__":
    raise SystemExit(main())
