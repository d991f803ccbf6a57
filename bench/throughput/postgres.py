"""Compares Sixfold with a PostgreSQL that waits for four of six standbys, and with one that waits for one of two.

    make bench                                     TPC-B on a busy database, for five minutes a side
    make bench ARGS="--only . --rounds 3"          also the read-heavy workload, and a small local cache
    make bench ARGS="--seconds 1800"               also compares the last five minutes with the first five
    make bench ARGS="--peer '1 of 2'"              only against that peer
    make bench ARGS="--secure"                     with TLS and encryption at rest, as root
    make bench ARGS="--small"                      short rounds on a small database, and COPY, in about 10 minutes
    make bench ARGS="--quick --only TPC-B"         a smoke test
    make bench ARGS="--keep /var/tmp/kept"         reuses the filled databases
    make bench ARGS="--before ../older"            also measures another checkout
    make bench ARGS="--write"                      records the results in the manual

A ratio above 1 means that Sixfold is better. docs/reference/benchmarks.md describes the method.
"""

import argparse
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from bench.databases import pgbench
from bench.databases.load import SETUP, TABLE, copy_rows
from bench.databases.peers import POSTGRES_PEERS, Peer
from bench.databases.postgres import PostgresSide
from bench.databases.side import value_of
from bench.databases.sixfold_side import REPOSITORY, SixfoldSide, sixfold_side
from bench.harness import private_network
from bench.harness.errors import BenchFailed
from bench.harness.lag import lag_ms, until_replayed
from bench.harness.sample import Progress, Run, Sample, observe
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
from bench.throughput import sustained
from bench.throughput.comparison import Comparison
from db_instance.roles.load_skipping import UNUSED_S
from sixfold.local.layout import parse_size

POSTGRES_PORT_STEP: Final = 100
"""A Sixfold deployment uses about fifty ports from its base port on."""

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


@dataclass(frozen=True, slots=True)
class BusyWork:
    """One workload on the busy database, which has its own result file."""

    section: str
    workload: pgbench.Workload
    has_small_cache: bool = False
    """Whether Sixfold's local cache is a third of the tables."""
    needs_vacuum: bool = False
    """Whether the workload scans. It would then rewrite every page in which an earlier turn has left a dead row."""


BUSY_WORKS: Final = {
    pgbench.TPCB_16.name: BusyWork("sustained", pgbench.TPCB_16),
    pgbench.READ_HEAVY.name: BusyWork("read-heavy", pgbench.READ_HEAVY, needs_vacuum=True),
    "small local cache, 16 clients": BusyWork("small-cache", pgbench.TPCB_16, has_small_cache=True),
}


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
def _postgres(settings: argparse.Namespace, folder: Path, peer: Peer) -> Iterator[Database]:
    port = settings.base_port + POSTGRES_PORT_STEP
    side = PostgresSide(folder, port, settings.shared_buffers, peer, tls=settings.secure)
    if not folder.exists():
        folder.mkdir()
        side.make()
    starts_again = bool(settings.keep) or settings.sustained
    with side.running([] if settings.sustained else ["checkpoint_timeout=1h"], keeps_data=starts_again):
        yield side
        side.check_standbys()


@contextmanager
def _sixfold(
    settings: argparse.Namespace, folder: Path, port: int, code: Path, cache_mib: int | None
) -> Iterator[Database]:
    with sixfold_side(folder, port, settings.shared_buffers, code) as side:
        if settings.sustained:
            side.delete_local_caches()  # or a turn would depend on the one before it
        (side.up_secure if settings.secure else side.up)(settings.readers, *side.cache_options(cache_mib))
        yield side


def _starts(settings: argparse.Namespace, folder: Path, cache_mib: int | None = None) -> list[Start]:
    """Return the functions that start the peers, Sixfold, and perhaps another version of Sixfold."""
    starts: list[Start] = [
        *(partial(_postgres, settings, folder / peer.folder, peer) for peer in settings.peers),
        partial(_sixfold, settings, folder / "sixfold", settings.base_port, REPOSITORY, cache_mib),
    ]
    if settings.before:
        port = settings.base_port + 2 * POSTGRES_PORT_STEP
        starts.append(
            partial(_sixfold, settings, folder / "before", port, settings.before.resolve(), cache_mib)
        )
    return starts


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
    until_replayed(side.replication())
    os.sync()


def _short_rounds(settings: argparse.Namespace, comparison: Comparison, starts: Sequence[Start]) -> None:
    """Measure with all databases running, and one at a time under load."""
    by_name = {work.name: work for work in works(settings)}
    chosen = [by_name[name] for name in matching(settings.only, by_name)]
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


def _busy_turn(
    settings: argparse.Namespace, workload: pgbench.Workload, side: Database, seconds: int
) -> Sample:
    checkpoints = 0

    def load(progress: Progress) -> Run:
        nonlocal checkpoints
        before = _query(side, _CHECKPOINTS)
        run = pgbench.work(side, workload, seconds, progress)
        checkpoints = _query(side, _CHECKPOINTS) - before
        return run

    _prepare(settings, side)
    found = sustained.sample(side, load)
    return replace(found, checkpoints=checkpoints)


def _sustained(settings: argparse.Namespace, comparisons: Mapping[str, Comparison], folder: Path) -> None:
    """Fill each database once, and then measure with only one of them running at a time."""
    chosen = matching(settings.only, BUSY_WORKS)
    for start in _starts(settings, folder):
        with start() as side:
            _prepare(settings, side)
    for name in chosen:
        work = BUSY_WORKS[name]
        for start in _starts(settings, folder) if work.needs_vacuum else ():
            with start() as side:
                say(f"{name}: vacuuming {side.name}")
                pgbench.vacuum(side)
                _prepare(settings, side)
        sustained.compare(
            comparisons[_section(settings, work.section)],
            f"{name}, {settings.seconds} s at scale {settings.scale}",
            _starts(settings, folder, sustained.third_mib(settings.scale) if work.has_small_cache else None),
            settings.rounds,
            settings.seconds,
            partial(_busy_turn, settings, work.workload),
        )


def _section(settings: argparse.Namespace, name: str) -> str:
    name += "-secure" if settings.secure else ""
    return sustained.section_of(name, settings.seconds) if settings.sustained else name


def sections(settings: argparse.Namespace) -> list[str]:
    """Return the names of the result files that this run fills."""
    busy = [work.section for name, work in BUSY_WORKS.items() if re.search(settings.only, name)]
    return [_section(settings, name) for name in (busy if settings.sustained else ["commits"])]


def measure(settings: argparse.Namespace, comparisons: Mapping[str, Comparison], temporary: Path) -> None:
    if settings.secure:
        private_network.enter()
    name = f"pgbench-{settings.scale}{'-secure' if settings.secure else ''}"
    folder = data_folder(settings.keep, temporary, name)
    if settings.sustained:
        _sustained(settings, comparisons, folder)
    else:
        _short_rounds(settings, comparisons[_section(settings, "commits")], _starts(settings, folder))


def parse_settings(words: Sequence[str] | None = None) -> argparse.Namespace:
    parser = parser_of("bench.throughput.postgres", __doc__)
    add_comparison_options(parser)
    parser.add_argument(
        "--secure", action="store_true", help="TLS on both sides, and Sixfold's encryption at rest"
    )
    parser.add_argument("--scale", type=positive, help="of pgbench's tables (default 100; 10 with --small)")
    parser.add_argument("--size", type=parse_size, help="of the COPY; implies --small (default 1GB)")
    parser.add_argument("--copies", type=positive, help="rounds of the COPY; implies --small (default 2)")
    parser.add_argument("--readers", type=int, default=1, help="of Sixfold (default %(default)s)")
    parser.add_argument(
        "--shared-buffers", help="of each server (default: a third of the tables; 512MB with --small)"
    )
    parser.add_argument("--quick", action="store_true", help="one round of 2 s, and a COPY of 50 MB")
    small = {"seconds": 3, "rounds": 5, "scale": pgbench.SCALE, "copies": 2, "size": 1 << 30}
    quick = {"seconds": 2, "rounds": 1, "scale": pgbench.SCALE, "copies": 1, "size": 50 << 20}
    settings = parse_comparison(parser, words, small, quick, POSTGRES_PEERS)
    if settings.sustained:
        settings.only = settings.only or pgbench.TPCB_16.name
    if not settings.shared_buffers:
        settings.shared_buffers = "512MB" if settings.small else f"{sustained.third_mib(settings.scale)}MB"
    return settings


def main() -> int:
    settings = parse_settings()
    peers = [peer.name for peer in settings.peers]
    comparisons = {section: Comparison(*peers) for section in sections(settings)}
    tables = {section: comparison.tables for section, comparison in comparisons.items()}
    return report(tables, settings, partial(measure, settings, comparisons))


if __name__ == "__main__":
    raise SystemExit(main())
