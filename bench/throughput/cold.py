"""Compares uncached reads with a plain PostgreSQL: a sequential scan, and random reads by key.

The databases take turns. Each turn starts one of them, with its files dropped from the kernel's page cache.
The row "CPU of a read" differs: it has warm storage nodes and no local cache, and needs root.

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

from bench.databases.load import SETUP, TABLE, copy_rows
from bench.databases.pgbench import tps_of
from bench.databases.postgres import PostgresSide
from bench.databases.side import PROGRAMS, value_of
from bench.databases.sixfold_side import PAGES_READ, REPOSITORY, SixfoldSide
from bench.harness import page_cache, private_network
from bench.harness.commands import run
from bench.harness.errors import BenchFailed
from bench.harness.processes import ProcessClass, cpu_seconds_by_class, until_idle
from bench.harness.rounds import spread
from bench.harness.script import data_folder, parser_of, positive, report, say
from bench.harness.tables import TextTable
from bench.harness.turns import order
from bench.throughput.postgres import POSTGRES_PORT_STEP
from sixfold.local.layout import parse_size
from volume.limits import PAGE_SIZE_BYTES

BUFFERS: Final = "512MB"
CLIENTS: Final = 8
BLOCK_BYTES: Final = 8192
BYTES_A_LOOKUP: Final = 10 * BLOCK_BYTES
READ_COST: Final = "CPU of a read"
READ_COST_COLUMNS: Final = (f"{READ_COST}, µs", "Instance and nodes", "Ratio to before", "Instance", "Nodes")
_WARM_UP_S: Final = 2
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


def _by_key(side: Database, folder: Path) -> tuple[Callable[[str], float], int]:
    """Return a function that reads random rows, up to a limit that is an option of pgbench, and the table's size."""
    with psycopg.connect(side.dsn) as connection:
        query = f"SELECT max(id), pg_relation_size('{TABLE}') FROM {TABLE}"
        rows, size = connection.execute(query).fetchone() or (0, 0)
    script = folder / "read.sql"
    script.write_text(f"\\set id random(1, {rows})\nSELECT amount FROM {TABLE} WHERE id = :id;\n")
    words: list[str | Path] = [PROGRAMS / "pgbench", "-n", "-M", "prepared", "-f", script, "-c", str(CLIENTS)]
    return lambda limit: tps_of(run([*words, "-j", "2", limit, side.dsn])), size


def random_reads(side: Database, folder: Path) -> Sample:
    read, size = _by_key(side, folder)
    each = max(1, size // BYTES_A_LOOKUP // CLIENTS)
    return _timed(side, each * CLIENTS, lambda: read(f"--transactions={each}"))


def read_cost(side: SixfoldSide, folder: Path, seconds: int) -> tuple[float, float]:
    """Return the CPU time, in µs, of the instance and of the nodes for each block that reads by key get from storage."""
    read, _ = _by_key(side, folder)
    page_cache.read_tables(side.folder.path)
    with page_cache.evicting(side.folder.path):
        read(f"--time={_WARM_UP_S}")
        pages = side.writer_metrics()[PAGES_READ]
        rate, cpu_ms = _timed(side, 1, lambda: read(f"--time={seconds}"))
        blocks = (side.writer_metrics()[PAGES_READ] - pages) * PAGE_SIZE_BYTES / BLOCK_BYTES
    if not blocks:
        raise BenchFailed(f"{side.name} has read nothing from storage. Raise --size.")
    _engine, instance, nodes = (1000 * cpu_ms[kind] / blocks for kind in CPU_CLASSES)
    rates = f"{rate:,.0f} queries and {blocks / seconds:,.0f} blocks from storage a second"
    say(f"{READ_COST}: {side.name}: {instance:.0f} + {nodes:.0f} µs; {rates}")
    return instance, nodes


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
    def running(self, side: Database, *options: str, keeps_cache: bool = False) -> Iterator[None]:
        if isinstance(side, PostgresSide):
            forget_files(self._plain_folder)
            with side.running(keeps_data=True):
                yield
            return
        if not keeps_cache:
            side.delete_local_caches()
        forget_files(side.folder.path)
        try:
            (side.up_secure if self._is_secure else side.up)(0, *(options or side.cache_options()))
            yield
        finally:
            side.down()


def forget_files(folder: Path) -> None:
    """Drop the directory's files from the page cache."""
    os.sync()
    page_cache.evict(filter(Path.is_file, folder.rglob("*")))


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
    ours.command(
        "clusters", "set", "--yes", "--retention", "0 s"
    )  # within the retention window, a bulk load gets no images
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


def measure_read_cost(
    settings: argparse.Namespace, databases: Databases, table: TextTable, folder: Path
) -> None:
    found: list[list[tuple[float, float]]] = [[] for _ in databases.ours]
    for at in order(len(found), settings.rounds):
        side = databases.ours[at]
        with databases.running(side, "--set=shared_buffers=64MB", *side.cache_options(0)):
            found[at].append(read_cost(side, folder, settings.seconds))
    for side, rounds in zip(databases.ours, found, strict=True):
        ratios = [sum(ours) / sum(theirs) for ours, theirs in zip(rounds, found[-1], strict=True)]
        parts = (f"{median(each):.0f}" for each in zip(*rounds, strict=True))
        ratio = "" if rounds is found[-1] else spread(ratios)
        table.add(side.name, spread([sum(each) for each in rounds], 0), ratio, *parts)


def measure(settings: argparse.Namespace, table: TextTable, costs: TextTable, temporary: Path) -> None:
    if settings.secure:
        private_network.enter()
    name = f"cold-{settings.size}{'-secure' if settings.secure else ''}"
    databases = Databases(settings, data_folder(settings.keep, temporary, name))
    for side in databases.all:
        with databases.running(side):
            fill(side, settings.size)
    if not settings.rounds:
        return
    if re.search(settings.only, READ_COST):
        if os.geteuid() == 0:
            measure_read_cost(settings, databases, costs, temporary)
        else:
            say(f"{READ_COST}: skipped, because it needs root")
    measure_rates(settings, databases, table, temporary)


def measure_rates(
    settings: argparse.Namespace, databases: Databases, table: TextTable, temporary: Path
) -> None:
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
    parser = parser_of("bench.throughput.cold", __doc__)
    parser.add_argument("--size", type=parse_size, default="2GB", help="of the table (default %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="0 only fills (default %(default)s)")
    parser.add_argument("--seconds", type=positive, default=5, help=f"for {READ_COST} (default %(default)s)")
    parser.add_argument("--only", metavar="REGEX", default="", help="run only workloads whose name matches")
    parser.add_argument(
        "--wait", type=int, default=0, help="also measure after compaction, and wait this many seconds for it"
    )
    parser.add_argument("--secure", action="store_true", help="TLS, and Sixfold's encryption at rest")
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the filled databases there")
    settings = parser.parse_args()
    table, costs = TextTable(COLUMNS), TextTable(READ_COST_COLUMNS)
    section = "cold-secure" if settings.secure else "cold"
    return report({section: [table, costs]}, settings, lambda folder: measure(settings, table, costs, folder))


if __name__ == "__main__":
    raise SystemExit(main())
