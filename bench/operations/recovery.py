"""Measures crash recovery.

make bench NAME=recovery ARGS="--sizes 10MB,100MB"     kill -9 of the only instance, by the WAL since the last checkpoint
make bench NAME=recovery ARGS="--busy postgres"        clones, backtrack, restart and failover under pgbench, in an hour
make bench NAME=recovery ARGS="--busy mysql --scale 25 --rounds 3 --only clone"      under sysbench
"""

import argparse
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.databases import killed_writer
from bench.databases.busy import ENGINES, busy_databases, server_of
from bench.databases.load import SETUP, copy_rows
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.script import matching, parser_of, positive, report, say
from bench.harness.tables import TextTable
from bench.operations.busy_recovery import COLUMNS, LIFETIME_S, OPERATIONS, BusyRecovery
from sixfold.local.layout import parse_size

KILLS: Final = 3


def first_commit_s(side: SixfoldSide, wal_bytes: int) -> float:
    """Kill the writer, and return the seconds until the next commit."""
    time.sleep(LIFETIME_S)
    with side.connect() as connection:
        connection.execute("CHECKPOINT")
        copy_rows(connection, wal_bytes)

    def commit() -> None:
        with side.connect() as connection:
            connection.execute("INSERT INTO bench_item (amount, body) VALUES (0, '')")

    return killed_writer.downtime_s(side, side.folder.load().instances[0].id, commit)


def measure(sizes: Sequence[int], port: int, table: TextTable, folder: Path) -> None:
    with sixfold_side(folder / "sixfold", port, "512MB") as side:
        side.up()
        with side.connect() as connection:
            connection.execute(SETUP)
        for size in sizes:
            say(f"{size / 1e6:.0f} MB of WAL")
            found = [first_commit_s(side, size) for _ in range(KILLS)]
            table.add(f"{size / 1e6:.0f} MB", f"{median(found):.1f} s", f"{max(found):.1f} s")


def measure_busy(settings: argparse.Namespace, table: TextTable, temporary: Path) -> None:
    """With --before, both checkouts take a turn at each operation, and only one of them runs at a time."""
    chosen, databases = (
        matching(settings.only, OPERATIONS),
        busy_databases(settings, settings.busy, temporary),
    )
    for operations in [[each] for each in chosen] if settings.before else [chosen]:
        for database in databases:
            with database.running():
                database.fill()
                recovery = BusyRecovery(database, checks=not settings.no_check)
                for each in operations:
                    recovery.measure(each, settings.rounds, settings.wait, table)


def main() -> int:
    parser = parser_of("bench.operations.recovery", __doc__)
    parser.add_argument("--sizes", default="10MB,100MB", help="of the WAL (default %(default)s)")
    busy = parser.add_argument_group("a busy database, three times its buffers")
    busy.add_argument("--busy", choices=ENGINES, help="its engine")
    busy.add_argument("--scale", type=positive, default=100, help="as pgbench's (default %(default)s)")
    busy.add_argument("--rounds", type=positive, default=10, help="of each operation (default %(default)s)")
    busy.add_argument(
        "--wait",
        type=positive,
        default=60,
        help="longest random delay of a round, in seconds; less than a checkpoint cycle, about 10 s, biases the"
        " result (default %(default)s)",
    )
    busy.add_argument("--only", metavar="REGEX", default="", help="run the operations whose name matches")
    busy.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="keep the filled database there, and reuse it"
    )
    busy.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")
    busy.add_argument("--no-check", action="store_true", help="skip pg_amcheck or CHECK TABLE")
    settings = parser.parse_args()
    if settings.busy:
        table = TextTable(COLUMNS)
        server = server_of(settings.busy)
        return report(
            {f"recovery-{settings.busy}": [table]}, settings, partial(measure_busy, settings, table), server
        )
    sizes = [parse_size(size) for size in settings.sizes.split(",")]
    table = TextTable(("WAL since the checkpoint", "kill -9 to the next commit, median", "Maximum"))
    return report(
        {"recovery": [table]},
        settings,
        lambda folder: measure(sizes, settings.base_port, table, folder),
    )


if __name__ == "__main__":
    raise SystemExit(main())
