"""Compares uncached reads with a plain PostgreSQL: a sequential scan, and random reads by key.

make bench-cold ARGS="--size 2GB"
"""

import argparse
import os
import shutil
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import psycopg

from bench.commands import run
from bench.load import SETUP, TABLE, copy_rows
from bench.pgbench import tps_of
from bench.postgres import PostgresSide
from bench.processes import cpu_seconds, until_idle
from bench.rounds import spread
from bench.run import POSTGRES_PORT_STEP
from bench.script import parser_of, report, say
from bench.side import PROGRAMS, Side
from bench.sixfold_side import REPOSITORY, SixfoldSide, sixfold_side
from bench.tables import TextTable
from sixfold.layout import parse_size

BUFFERS: Final = "512MB"
CLIENTS: Final = 8
BYTES_A_LOOKUP: Final = 10 * 8192
COLUMNS: Final = (
    "Workload",
    "State",
    "Delta + image layers",
    "Ratio (range)",
    "Sixfold",
    "PostgreSQL",
    "CPU of Sixfold, ms",
    "CPU of PostgreSQL, ms",
)


class Sample(NamedTuple):
    rate: float
    cpu_ms: float
    """Of all the database's processes, for one MB or one read."""


def forget_files(folder: Path) -> None:
    """Drop the folder's files from the page cache."""
    os.sync()
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def fill(side: Side, size: int) -> None:
    say(f"{side.name}: a table of {size / 1e9:.1f} GB")
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        connection.execute(SETUP)
        copy_rows(connection, size)
        connection.execute(f"VACUUM ANALYZE {TABLE}")  # or the scan would write hint bits
        connection.execute("CHECKPOINT")


def scan(side: Side, _folder: Path) -> Sample:
    with psycopg.connect(side.dsn) as connection:
        connection.execute("SET max_parallel_workers_per_gather = 0")
        (size,) = connection.execute(f"SELECT pg_relation_size('{TABLE}')").fetchone() or (0,)
        cpu_s, began_s = cpu_seconds(side.pids()), time.monotonic()
        connection.execute(f"SELECT count(*), sum(amount) FROM {TABLE}")
        took_s = time.monotonic() - began_s
        return Sample(size / 1e6 / took_s, 1e9 * (cpu_seconds(side.pids()) - cpu_s) / size)


def random_reads(side: Side, folder: Path) -> Sample:
    with psycopg.connect(side.dsn) as connection:
        query = f"SELECT max(id), pg_relation_size('{TABLE}') FROM {TABLE}"
        rows, size = connection.execute(query).fetchone() or (0, 0)
    script, each = folder / "read.sql", max(1, size // BYTES_A_LOOKUP // CLIENTS)
    script.write_text(f"\\set id random(1, {rows})\nSELECT amount FROM {TABLE} WHERE id = :id;\n")
    words: list[str | Path] = [PROGRAMS / "pgbench", "-n", "-M", "prepared", "-f", script, "-t", str(each)]
    cpu_s = cpu_seconds(side.pids())
    rate = tps_of(run([*words, "-c", str(CLIENTS), "-j", "2", side.dsn]))
    return Sample(rate, 1000 * (cpu_seconds(side.pids()) - cpu_s) / (each * CLIENTS))


class ColdWork(NamedTuple):
    name: str
    run: Callable[[Side, Path], Sample]


WORKS: Final = (
    ColdWork("scan, MB/s", scan),
    ColdWork(f"reads by key per second, {CLIENTS} clients", random_reads),
)


def restart(ours: SixfoldSide, *, cached: bool) -> None:
    ours.down()
    if not cached:
        shutil.rmtree(ours.folder.data_dir("db1") / "cache", ignore_errors=True)
    forget_files(ours.folder.path)
    ours.up()


def fill_cache(ours: SixfoldSide) -> None:
    """Read the table and its index."""
    with psycopg.connect(ours.dsn) as connection:
        connection.execute(f"SELECT sum(amount) FROM {TABLE}")
        connection.execute("SET enable_seqscan = off")
        connection.execute(f"SELECT count(id) FROM {TABLE} WHERE id > 0")


def layers(ours: SixfoldSide, kind: str) -> int:
    """The finished layers of this kind, on the storage node that has the fewest."""
    nodes = (ours.folder.data_dir(each.id) for each in ours.folder.load().of_role("storage"))
    name = f'"{kind}-'.encode()
    return min(
        sum(file.read_bytes().count(name) for file in node.glob("segments/*/manifest")) for node in nodes
    )


def until_compacted(ours: SixfoldSide, longest_s: float) -> bool:
    say("waiting for compaction")
    ours.command("window", "0 s")  # within the retention window, a bulk load gets no images
    deadline = time.monotonic() + longest_s
    while not layers(ours, "image") and time.monotonic() < deadline:
        time.sleep(0.5)
    until_idle(ours.pids(), deadline - time.monotonic())
    return time.monotonic() < deadline


def cells(found: Sequence[Sample], theirs: Sequence[Sample]) -> list[str]:
    ratios = [one.rate / other.rate for one, other in zip(found, theirs, strict=True)]
    rates = (spread([each.rate for each in side], 0) for side in (found, theirs))
    cpu = (f"{median(each.cpu_ms for each in side):.2f}" for side in (found, theirs))
    return [spread(ratios), *rates, *cpu]


def measure_postgres(settings: argparse.Namespace, folder: Path) -> dict[ColdWork, list[Sample]]:
    plain = PostgresSide(folder / "postgres", settings.base_port + POSTGRES_PORT_STEP, BUFFERS, standbys=())
    (folder / "postgres").mkdir()
    plain.make()
    with plain.running():
        fill(plain, settings.size)
    found: dict[ColdWork, list[Sample]] = {work: [] for work in WORKS}
    for work in WORKS * settings.rounds:
        forget_files(folder / "postgres")
        with plain.running():
            found[work].append(work.run(plain, folder))
    return found


def measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    def add_rows(state: str, *, cached: bool = False) -> None:
        for work in WORKS:
            found = []
            for _ in range(settings.rounds):
                restart(ours, cached=cached)
                found.append(work.run(ours, folder))
                say(f"{state}: {work.name}: {found[-1].rate:,.0f}")
            counts = f"{layers(ours, 'delta')} + {layers(ours, 'image')}"
            table.add(work.name, state, counts, *cells(found, theirs[work]))

    code = settings.before.resolve() if settings.before else REPOSITORY
    theirs = measure_postgres(settings, folder)
    with sixfold_side(folder / "sixfold", settings.base_port, BUFFERS, code) as ours:
        ours.up()
        fill(ours, settings.size)
        add_rows("soon after the load")
        fill_cache(ours)
        add_rows("from the local cache", cached=True)
        if settings.wait:
            add_rows("compacted" if until_compacted(ours, settings.wait) else "not compacted in time")


def main() -> int:
    parser = parser_of("bench.cold", __doc__)
    parser.add_argument("--size", type=parse_size, default="2GB", help="of the table (default %(default)s)")
    parser.add_argument("--rounds", type=int, choices=range(1, 10), default=3, help="default %(default)s")
    parser.add_argument(
        "--wait",
        type=int,
        default=300,
        help="seconds for compaction at most; 0 leaves that state out (default %(default)s)",
    )
    parser.add_argument(
        "--code", type=Path, dest="before", metavar="FOLDER", help="measure another checkout of Sixfold"
    )
    settings = parser.parse_args()
    table = TextTable(COLUMNS)
    return report({"cold": [table]}, settings, lambda folder: measure(settings, table, folder))


if __name__ == "__main__":
    raise SystemExit(main())
