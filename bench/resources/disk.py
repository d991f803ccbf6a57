"""Measures the disk space that a loaded table takes: with its history, after the history has expired, and for a clone.

make bench NAME=disk ARGS="--size 100MB"
"""

import argparse
import json
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import psycopg

from bench.databases.load import SETUP, TABLE, copy_rows
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.errors import BenchFailed
from bench.harness.script import parser_of, positive, report, say
from bench.harness.tables import TextTable
from sixfold.local.layout import parse_size

BUFFERS: Final = "512MB"
QUIET_S: Final = 50.0
"""Storage nodes wait up to 45 s after a new layer before they compress or compact."""

CLONE_S: Final = 60.0
REPORT_S: Final = 10.0
"""Within this time, the nodes drop the segments of a deleted volume and report their new sizes."""

ROW_SHARE: Final = 0.9
"""The text that COPY receives has this share of the table's size."""

COLUMNS: Final = ("State", "Six copies, MB", "Times the table", "Images, MB", "Deltas, MB", "Hot log, MB")


def stats(paths: Iterable[Path]) -> Iterator[os.stat_result]:
    for path in paths:
        with suppress(FileNotFoundError):  # the node has removed the file meanwhile
            yield path.stat()


class NodeFiles:
    """Adds up the files of all storage nodes."""

    def __init__(self, ours: SixfoldSide) -> None:
        self._folders = [ours.folder.data_dir(node.id) for node in ours.folder.load().of_role("storage")]

    def _matching(self, *patterns: str) -> Iterator[os.stat_result]:
        return stats(path for folder in self._folders for each in patterns for path in folder.glob(each))

    def megabytes(self, *patterns: str) -> float:
        """Return the space that these files take on disk. Hard-linked files count once."""
        return sum({each.st_ino: 512 * each.st_blocks for each in self._matching(*patterns)}.values()) / 1e6

    def settle(self, longest_s: float) -> None:
        """Wait until the nodes have stopped writing layers."""
        began_s = changed_s = time.monotonic()
        known = 0.0
        while (now_s := time.monotonic()) < changed_s + QUIET_S:
            if now_s > began_s + longest_s:
                raise BenchFailed(f"the storage nodes still write layers after {longest_s} s; raise --wait")
            if (size := self.megabytes("segments/*/*.layer", "incoming/*")) != known:
                known, changed_s = size, now_s
            time.sleep(1)
        say(f"settled after {changed_s - began_s:.0f} s")


def load(ours: SixfoldSide, size: int) -> float:
    """Load the table, and return its size in MB, without its index."""
    with psycopg.connect(ours.dsn, autocommit=True) as connection:
        connection.execute(SETUP)
        copy_rows(connection, int(ROW_SHARE * size))
        connection.execute(f"VACUUM ANALYZE {TABLE}")
        connection.execute("CHECKPOINT")
        (table_bytes,) = connection.execute(f"SELECT pg_relation_size('{TABLE}')").fetchone() or (0,)
    return float(table_bytes) / 1e6


def clone_megabytes(ours: SixfoldSide) -> float:
    """Return the space that only an unwritten clone uses, after the nodes have had time to work on its shared layers."""
    ours.command("clone", "copy")
    time.sleep(CLONE_S)
    ours.command("clone", "second", "--cluster", "copy")  # this writes the log of the first one to layers
    ours.command("clusters", "delete", "--yes", "second")
    time.sleep(REPORT_S)
    (copy,) = (each for each in json.loads(ours.command("clusters", "--json")) if each["name"] == "copy")
    ours.command("clusters", "delete", "--yes", "copy")
    return float(copy["own_bytes"]) / 1e6


def measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    def add_row(state: str) -> None:
        total = files.megabytes("*", "*/*", "*/*/*")
        parts = map(files.megabytes, ("segments/*/image-*", "segments/*/delta-*", "hot/*"))
        table.add(state, f"{total:,.0f}", f"{total / table_mb:.1f}", *(f"{each:,.0f}" for each in parts))
        say(", ".join(table.rows[-1]))

    with sixfold_side(folder / "sixfold", settings.base_port, BUFFERS) as ours:
        ours.up()
        files, table_mb = NodeFiles(ours), load(ours, settings.size)
        add_row(f"right after the load of {table_mb:,.0f} MB")
        own_mb = clone_megabytes(ours)
        say(f"the clone had {own_mb:.1f} MB of its own")
        files.settle(settings.wait)
        add_row("with its history")
        ours.command("clusters", "set", "--yes", "--retention", "0 s")
        files.settle(settings.wait)
        add_row("after the history has expired")
        table.add("own layers of an unwritten clone", f"{own_mb:,.0f}", "", "", "", "")


def main() -> int:
    parser = parser_of("bench.resources.disk", __doc__)
    parser.add_argument("--size", type=parse_size, default="550MB", help="of the table (default %(default)s)")
    parser.add_argument(
        "--wait", type=positive, default=900, help="seconds for each state at most (default %(default)s)"
    )
    settings = parser.parse_args()
    settings.allow_busy = True  # other processes do not affect sizes
    table = TextTable(COLUMNS)
    return report({"disk": [table]}, settings, lambda folder: measure(settings, table, folder))


if __name__ == "__main__":
    raise SystemExit(main())
