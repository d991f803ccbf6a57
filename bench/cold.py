"""Compares uncached reads with a plain PostgreSQL: a sequential scan, and random reads by key.

The databases take turns. Each turn starts one of them, with its files dropped from the kernel's page cache.

    make bench NAME=cold ARGS="--size 500MB"
    make bench NAME=cold ARGS="--size 500MB --before ../older"    also measures another checkout
"""

import argparse
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import psycopg

from bench import private_network
from bench.commands import run
from bench.errors import BenchFailed
from bench.load import SETUP, TABLE, copy_rows
from bench.pgbench import tps_of
from bench.postgres import PostgresSide
from bench.processes import ProcessClass, cpu_seconds_by_class, until_idle
from bench.rounds import spread
from bench.run import POSTGRES_PORT_STEP
from bench.script import data_folder, parser_of, positive, report, say
from bench.side import PROGRAMS, value_of
from bench.sixfold_side import REPOSITORY, SixfoldSide
from bench.tables import TextTable
from sixfold.local.layout import parse_size

BUFFERS: Final = "512MB"
CLIENTS: Final = 8
BYTES_A_LOOKUP: Final = 10 * 8192
CPU_CLASSES: Final = (ProcessClass.WRITER_ENGINE, ProcessClass.WRITER_INSTANCE, ProcessClass.STORAGE_NODES)
COLUMNS: Final = (
    "Workload",
    "Database",
    "Delta + image layers",
    "Ratio (range)",
    "Rate",
    "CPU, ms",
    "Engine + instance + nodes",
)

Database = PostgresSide | SixfoldSide


class Source(StrEnum):
    """Where Sixfold finds the pages."""

    STORAGE = "storage nodes"
    CACHE = "local cache"
    COMPACTED = "compacted layers"


class Sample(NamedTuple):
    """The rate and the CPU time of one run of a workload."""

    rate: float
    cpu_ms: Mapping[ProcessClass, float]
    """CPU time per MB or per read."""


# Workloads


def _timed(side: Database, units: float, work: Callable[[], float]) -> Sample:
    """Measure `work`, which does this many units and returns its rate."""
    classes = side.classes()
    before = cpu_seconds_by_class(classes)
    rate = work()
    after = cpu_seconds_by_class(classes)
    return Sample(rate, {kind: 1000 * (after[kind] - before.get(kind, 0)) / units for kind in after})


def scan(side: Database, _folder: Path) -> Sample:
    with psycopg.connect(side.dsn) as connection:
        connection.execute("SET max_parallel_workers_per_gather = 0")
        megabytes = float(value_of(connection, f"SELECT pg_relation_size('{TABLE}')")) / 1e6

        def read() -> float:
            began_s = time.monotonic()
            connection.execute(f"SELECT count(*), sum(amount) FROM {TABLE}")
            return megabytes / (time.monotonic() - began_s)

        return _timed(side, megabytes, read)


def random_reads(side: Database, folder: Path) -> Sample:
    with psycopg.connect(side.dsn) as connection:
        query = f"SELECT max(id), pg_relation_size('{TABLE}') FROM {TABLE}"
        rows, size = connection.execute(query).fetchone() or (0, 0)
    script, each = folder / "read.sql", max(1, size // BYTES_A_LOOKUP // CLIENTS)
    script.write_text(f"\\set id random(1, {rows})\nSELECT amount FROM {TABLE} WHERE id = :id;\n")
    words: list[str | Path] = [PROGRAMS / "pgbench", "-n", "-M", "prepared", "-f", script, "-t", str(each)]
    return _timed(
        side, each * CLIENTS, lambda: tps_of(run([*words, "-c", str(CLIENTS), "-j", "2", side.dsn]))
    )


WORKS: Final = {"scan from {}, MB/s": scan, "reads by key from {}, per second": random_reads}


# Databases


class Databases:
    """PostgreSQL, Sixfold, and perhaps another checkout of Sixfold. Only one of them runs at a time."""

    def __init__(self, settings: argparse.Namespace, folder: Path) -> None:
        self._is_secure = settings.secure
        self._plain_folder = folder / "postgres"
        port = settings.base_port
        self.plain = PostgresSide(self._plain_folder, port + POSTGRES_PORT_STEP, BUFFERS, tls=settings.secure)
        if not self._plain_folder.exists():
            self._plain_folder.mkdir()
            self.plain.make()
        self.ours = [SixfoldSide(folder / "sixfold", port, BUFFERS, REPOSITORY)]
        if settings.before:
            port += 2 * POSTGRES_PORT_STEP
            self.ours.append(SixfoldSide(folder / "before", port, BUFFERS, settings.before.resolve()))
        self.all: list[Database] = [self.plain, *self.ours]

    @contextmanager
    def running(self, side: Database, *, keeps_cache: bool = False) -> Iterator[None]:
        if isinstance(side, PostgresSide):
            forget_files(self._plain_folder)
            with side.running(keeps_data=True):
                yield
            return
        if not keeps_cache:
            side.delete_local_caches()
        forget_files(side.folder.path)
        try:
            (side.up_secure if self._is_secure else side.up)(0)
            yield
        finally:
            side.down()


def forget_files(folder: Path) -> None:
    """Drop the directory's files from the page cache."""
    os.sync()
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def fill(side: Database, size: int) -> None:
    """Load the table, unless a kept database has it."""
    with psycopg.connect(side.dsn, autocommit=True) as connection:
        if value_of(connection, "SELECT to_regclass('bench_filled')"):
            return
        say(f"{side.name}: a table of {size / 1e9:.1f} GB")
        connection.execute(f"DROP TABLE IF EXISTS {TABLE}")
        connection.execute(SETUP)
        copy_rows(connection, size)
        connection.execute(f"VACUUM ANALYZE {TABLE}")  # or the scan would write hint bits
        connection.execute("CREATE TABLE bench_filled ()")
        connection.execute("CHECKPOINT")


def fill_cache(ours: SixfoldSide) -> None:
    """Read the table and its index."""
    with psycopg.connect(ours.dsn) as connection:
        connection.execute(f"SELECT sum(amount) FROM {TABLE}")
        connection.execute("SET enable_seqscan = off")
        connection.execute(f"SELECT count(id) FROM {TABLE} WHERE id > 0")


def layers(ours: SixfoldSide, kind: str) -> int:
    """Count the finished layers of this kind, on the storage node that has the fewest."""
    nodes = (ours.folder.data_dir(each.id) for each in ours.folder.load().of_role("storage"))
    name = f'"{kind}-'.encode()
    return min(
        sum(file.read_bytes().count(name) for file in node.glob("segments/*/manifest")) for node in nodes
    )


def compact(ours: SixfoldSide, longest_s: float) -> None:
    say(f"{ours.name}: waiting for compaction")
    ours.command("window", "0 s")  # within the retention window, a bulk load gets no images
    deadline = time.monotonic() + longest_s
    while not layers(ours, "image") and time.monotonic() < deadline:
        time.sleep(0.5)
    until_idle(ours.pids(), deadline - time.monotonic())
    if time.monotonic() >= deadline:
        raise BenchFailed(f"{ours.name} has not finished compaction in {longest_s} s. Raise --wait.")


# The measurement


def cells(side: Database, found: Sequence[Sample], plain: Sequence[Sample]) -> list[str]:
    rate = spread([each.rate for each in found], 0)
    cpu = f"{median(sum(each.cpu_ms.values()) for each in found):.2f}"
    if isinstance(side, PostgresSide):
        return [side.name, "", "", rate, cpu, ""]
    ratios = [one.rate / other.rate for one, other in zip(found, plain, strict=True)]
    parts = " + ".join(f"{median(each.cpu_ms[kind] for each in found):.2f}" for kind in CPU_CLASSES)
    return [side.name, f"{layers(side, 'delta')} + {layers(side, 'image')}", spread(ratios), rate, cpu, parts]


def prepare(settings: argparse.Namespace, databases: Databases, source: Source) -> None:
    for side in databases.ours if source is not Source.STORAGE else ():
        with databases.running(side):
            if source is Source.CACHE:
                fill_cache(side)
            else:
                compact(side, settings.wait)


def measure(settings: argparse.Namespace, table: TextTable, temporary: Path) -> None:
    if settings.secure:
        private_network.enter()
    name = f"cold-{settings.size}{'-secure' if settings.secure else ''}"
    databases = Databases(settings, data_folder(settings.keep, temporary, name))
    for side in databases.all:
        with databases.running(side):
            fill(side, settings.size)
    for source in Source if settings.wait else (Source.STORAGE, Source.CACHE):
        works = {title.format(source): work for title, work in WORKS.items()}
        if works := {title: work for title, work in works.items() if re.search(settings.only, title)}:
            prepare(settings, databases, source)
        for title, work in works.items():
            found: dict[Database, list[Sample]] = {side: [] for side in databases.all}
            for side in databases.all * settings.rounds:
                with databases.running(side, keeps_cache=source is Source.CACHE):
                    found[side].append(work(side, temporary))
                say(f"{title}: {side.name}: {found[side][-1].rate:,.0f}")
            for side, samples in found.items():
                table.add(title, *cells(side, samples, found[databases.plain]))


def main() -> int:
    parser = parser_of("bench.cold", __doc__)
    parser.add_argument("--size", type=parse_size, default="2GB", help="of the table (default %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="of each workload (default %(default)s)")
    parser.add_argument("--only", metavar="REGEX", default="", help="run only workloads whose name matches")
    parser.add_argument(
        "--wait", type=int, default=0, help="also measure after compaction, and wait this many seconds for it"
    )
    parser.add_argument("--secure", action="store_true", help="TLS, and Sixfold's encryption at rest")
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the filled databases there")
    settings = parser.parse_args()
    table = TextTable(COLUMNS)
    section = "cold-secure" if settings.secure else "cold"
    return report({section: [table]}, settings, lambda folder: measure(settings, table, folder))


if __name__ == "__main__":
    raise SystemExit(main())
