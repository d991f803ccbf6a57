"""Compares the throughput right after a bulk load with the throughput some minutes later.

    make bench NAME=after-load
    make bench NAME=after-load ARGS="--fillfactor 90"

Each turn fills a new deployment, and the clients run from then on. pgbench fills its pages completely, so the first update
of each moves a row, and also writes the index. A lower --fillfactor removes this part of the slowdown.
"""

import argparse
from functools import partial
from math import ceil
from pathlib import Path
from statistics import mean
from typing import Final

from bench.databases import pgbench
from bench.databases.busy import BusyDatabase, add_busy_options, busy_databases, clients, server_of
from bench.databases.window import watch
from bench.harness.commands import work_folder
from bench.harness.rounds import spread
from bench.harness.sample import INTERVAL_S
from bench.harness.script import parser_of, positive, report, say
from bench.harness.tables import TextTable
from bench.harness.turns import order

COLUMNS: Final = ("Database", "Ratio (range)", "After the load, tps", "Settled, tps")


def _turn(settings: argparse.Namespace, database: BusyDatabase) -> tuple[float, float]:
    """Return the throughput of the first and of the last --seconds."""
    side, rates, count = database.side, list[float](), ceil(settings.seconds / INTERVAL_S)
    with database.running():
        say(f"filling the tables: {side.name}")
        side.classes()  # the first call runs a command, which must not delay the measurement
        if settings.fillfactor:
            pgbench.fill(side, scale=settings.scale, fillfactor=settings.fillfactor)
        database.fill()
        with clients(database) as running:
            for number in range(1, 2 * count + ceil(settings.settle / INTERVAL_S) + 1):
                found = watch(side, running, INTERVAL_S)
                running.check()
                say(f"{side.name}, {number * INTERVAL_S} s, backlog {side.backlog():.0f}: {found}")
                rates.append(found.tps)
    return mean(rates[:count]), mean(rates[-count:])


def measure(settings: argparse.Namespace, table: TextTable, temporary: Path) -> None:
    found: dict[str, list[tuple[float, float, float]]] = {}
    for at in order(2 if settings.before else 1, settings.rounds):
        with work_folder(temporary) as folder:
            database = busy_databases(settings, settings.engine, folder)[at]
            first, last = _turn(settings, database)
        say(f"{database.side.name}: {first:,.0f} and then {last:,.0f} tps: {first / last:.2f}")
        found.setdefault(database.side.name, []).append((first / last, first, last))
    for name, rounds in found.items():
        ratios, firsts, lasts = zip(*rounds, strict=True)
        table.add(name, spread(ratios), spread(firsts, 0), spread(lasts, 0))


def main() -> int:
    parser = parser_of("bench.throughput.after_load", __doc__)
    add_busy_options(parser)
    parser.add_argument("--rounds", type=positive, default=1, help="(default %(default)s)")
    parser.add_argument(
        "--settle", type=positive, default=240, help="seconds between both measurements (default %(default)s)"
    )
    parser.add_argument("--fillfactor", type=positive, help="of pgbench's tables (default 100)")
    parser.set_defaults(keep=None)
    settings, table = parser.parse_args(), TextTable(COLUMNS)
    if settings.fillfactor and settings.engine != "postgres":
        parser.error("--fillfactor works only with --engine postgres")
    sections = {f"after-load-{settings.engine}": [table]}
    return report(sections, settings, partial(measure, settings, table), server_of(settings.engine))


if __name__ == "__main__":
    raise SystemExit(main())
