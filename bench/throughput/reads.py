"""Compares a busy database whose local cache holds a third of its tables with one whose cache holds them all.

    make bench NAME=reads                                       TPC-B; it needs root
    make bench NAME=reads ARGS="--engine mysql --scale 25"      sysbench's read-write
    make bench NAME=reads ARGS="--keep /var/tmp/kept --rounds 0"    only fills the databases
    make bench NAME=reads ARGS="--before ../older --only 'Sixfold|full'"

The tables are dropped from the kernel's page cache once a second, so the instances serve the misses of the buffers.
"""

import argparse
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.databases import pgbench
from bench.databases.busy import BusyDatabase, add_busy_options, busy_databases, clients, server_of
from bench.databases.sixfold_side import FULL_CACHE_MIB, PAGES_READ
from bench.databases.window import Window, watch
from bench.harness import page_cache, private_network
from bench.harness.errors import BenchFailed
from bench.harness.lag import until_replayed
from bench.harness.processes import ProcessClass, of_writers_machine
from bench.harness.rounds import spread
from bench.harness.script import matching, parser_of, positive, report, say
from bench.harness.tables import TextTable
from bench.harness.turns import order
from bench.throughput import sustained

SMALL, FULL = "small cache", "full cache"
COLUMNS: Final = (
    "Configuration",
    "Transactions per second",
    "Ratio to the full cache",
    "Ratio to before",
    "Pages from storage",
    "CPU, µs",
    "writer's machine",
    *ProcessClass,
)


def _turn(settings: argparse.Namespace, name: str, database: BusyDatabase, cache: str) -> Window:
    side, third_mib = database.side, sustained.third_mib(settings.scale)
    cache_mib = third_mib if cache == SMALL else max(FULL_CACHE_MIB, 6 * third_mib)
    side.delete_local_caches()  # or a turn would depend on the one before it
    with database.running(cache_mib, is_secure=settings.secure):
        database.fill()
        until_replayed(side.replication())
        for _ in range(2 if cache == FULL else 1):  # the cache skips pages while its disk is behind
            page_cache.read_tables(side.folder.path)
        with page_cache.evicting(side.folder.path), clients(database) as running:
            time.sleep(settings.warm_up)
            found = watch(side, running, settings.seconds)
        running.check()
        say(f"{name}: {found}")
        stopped_s = time.monotonic()
        until_replayed(side.replication())
        say(f"    the reader caught up {time.monotonic() - stopped_s:.1f} s after the load")
    return found


def add_rows(table: TextTable, found: Mapping[tuple[str, str], Sequence[Window]]) -> None:
    """`found` has the rounds of each checkout and size of the cache. A ratio compares the turns of one round."""

    def ratio(ours: Sequence[Window], other: tuple[str, str]) -> str:
        theirs = found.get(other, ours)
        ratios = [one.tps / each.tps for one, each in zip(ours, theirs, strict=True)]
        return "" if theirs is ours else spread(ratios)

    for (side, cache), rounds in found.items():
        cpu_us = {kind: median(each.cpu_us.get(kind, 0) for each in rounds) for kind in ProcessClass}
        times = [sum(cpu_us.values()), of_writers_machine(cpu_us), *cpu_us.values()]
        table.add(
            f"{side}, {cache}",
            spread([each.tps for each in rounds], 0),
            ratio(rounds, (side, FULL)),
            ratio(rounds, ("before", cache)),
            f"{median(each.counts[PAGES_READ] for each in rounds):.2f}",
            *(f"{each:,.0f}" if each else "" for each in times),
        )


def measure(settings: argparse.Namespace, table: TextTable, temporary: Path) -> None:
    page_cache.check_may_evict()
    if settings.secure:
        private_network.enter()
    databases = busy_databases(settings, settings.engine, temporary, is_secure=settings.secure)
    turns = {f"{each.side.name}, {cache}": (each, cache) for each in databases for cache in (SMALL, FULL)}
    names = matching(settings.only, turns)
    for database in databases:
        if not database.side.folder.exists():
            say(f"filling the tables: {database.side.name}")
            with database.running(is_secure=settings.secure):
                database.fill()
                if settings.engine == "postgres":
                    pgbench.warm_up(database.side)  # a page's first update costs more, and slows early turns
    found: dict[tuple[str, str], list[Window]] = {}
    for at in order(len(names), settings.rounds):
        database, cache = turns[names[at]]
        if not (window := _turn(settings, names[at], database, cache)).tps:
            raise BenchFailed(f"{names[at]}: no transaction completed")
        found.setdefault((database.side.name, cache), []).append(window)
    add_rows(table, found)


def main() -> int:
    parser = parser_of("bench.throughput.reads", __doc__)
    add_busy_options(parser)
    parser.add_argument("--rounds", type=int, default=3, help="0 only fills (default %(default)s)")
    parser.add_argument("--warm-up", type=positive, default=20, help="seconds (default %(default)s)")
    parser.add_argument("--only", metavar="REGEX", default="", help="run the configurations that match")
    parser.add_argument("--secure", action="store_true", help="TLS and encryption at rest, with PostgreSQL")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the filled databases there")
    settings, table = parser.parse_args(), TextTable(COLUMNS)
    if settings.secure and settings.engine != "postgres":
        parser.error("--secure works only with --engine postgres")
    section = f"reads-{settings.engine}{'-secure' if settings.secure else ''}"
    return report({section: [table]}, settings, partial(measure, settings, table), server_of(settings.engine))


if __name__ == "__main__":
    raise SystemExit(main())
