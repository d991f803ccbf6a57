"""Measures the time from kill -9 of the only instance to the next commit, by the WAL since the last checkpoint.

make bench-recovery ARGS="--sizes 10MB,100MB"
"""

import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final

import psycopg

from bench.errors import BenchFailed
from bench.load import SETUP, copy_rows
from bench.script import parser_of, report, say
from bench.sixfold_side import SixfoldSide, sixfold_side
from bench.tables import TextTable
from launcher import pids
from sixfold.local.layout import parse_size

KILLS: Final = 3
LIFETIME_S: Final = 11.0
"""An instance that exits sooner after its start counts as crashing, and its restarts back off."""


def first_commit_s(side: SixfoldSide, wal_bytes: int) -> float:
    """Kill the writer, and return the seconds until the next commit."""
    time.sleep(LIFETIME_S)
    with side.connect() as connection:
        connection.execute("CHECKPOINT")
        copy_rows(connection, wal_bytes)
    writer = pids.find(side.folder, side.folder.load().instances[0].id)
    if writer is None:
        raise BenchFailed("the writer does not run")
    os.kill(writer.pid, signal.SIGKILL)
    killed_s = time.monotonic()
    while True:
        try:
            with side.connect() as connection:
                connection.execute("INSERT INTO bench_item (amount, body) VALUES (0, '')")
                return time.monotonic() - killed_s
        except psycopg.OperationalError:
            continue  # PostgreSQL outlives its instance by a moment, and has accepted the connection


def measure(sizes: Sequence[int], port: int, table: TextTable, folder: Path) -> None:
    with sixfold_side(folder / "sixfold", port, "512MB") as side:
        side.up()
        with side.connect() as connection:
            connection.execute(SETUP)
        for size in sizes:
            say(f"{size / 1e6:.0f} MB of WAL")
            found = [first_commit_s(side, size) for _ in range(KILLS)]
            table.add(f"{size / 1e6:.0f} MB", f"{median(found):.1f} s", f"{max(found):.1f} s")


def main() -> int:
    parser = parser_of("bench.recovery", __doc__)
    parser.add_argument("--sizes", default="10MB,100MB", help="of the WAL (default %(default)s)")
    settings = parser.parse_args()
    sizes = [parse_size(size) for size in settings.sizes.split(",")]
    table = TextTable(("WAL since the checkpoint", "kill -9 to the next commit, median", "Maximum"))
    return report(
        {"recovery": [table]},
        settings,
        lambda folder: measure(sizes, settings.base_port, table, folder),
    )


if __name__ == "__main__":
    raise SystemExit(main())
