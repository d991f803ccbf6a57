"""Compares the CPU time for many small tables with a plain PostgreSQL, and measures the memory that they leave behind.
It also times a Django test suite against one plain server, and the fixture `sixfold_clone`, with both engines.

make bench NAME=many-tables ARGS="--only tables --copies 100"
make bench NAME=many-tables ARGS="--only 'django MySQL|fixture'"
"""

import argparse
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import psycopg
from psycopg.conninfo import make_conninfo

from bench.databases.postgres import PostgresSide, postgres_side
from bench.databases.sixfold_side import REPOSITORY, SixfoldSide, sixfold_side
from bench.harness.errors import BenchFailed
from bench.harness.processes import ProcessClass, cpu_seconds_by_class, memory_bytes_by_class, until_idle
from bench.harness.script import matching, parser_of, positive, report, say
from bench.harness.tables import TextTable
from bench.harness.turns import order
from bench.throughput.many_tables_suites import BUFFERS, ENGINES, measure_django, measure_fixture
from bench.throughput.postgres import POSTGRES_PORT_STEP

TABLES: Final = 200
NAMES: Final = [f"table_{number}" for number in range(TABLES)]
CREATE: Final = [
    f"CREATE TABLE {name} (id int PRIMARY KEY, amount int); INSERT INTO {name} VALUES (1, 1)"
    for name in NAMES
]

BACKGROUND_S: Final = 2.5
"""Within this time, the writer has committed all files, and has begun to empty the pages of deleted ones."""

RELEASE_S: Final = 12.0
"""Within this time, an idle process has returned its free memory."""

CATCH_UP_S_MAX: Final = 60.0

WRITER: Final = {
    "Engine": ProcessClass.WRITER_ENGINE,
    "Instance": ProcessClass.WRITER_INSTANCE,
    "Storage nodes": ProcessClass.STORAGE_NODES,
}
READER: Final = (ProcessClass.WALSENDERS, ProcessClass.READER_INSTANCE, ProcessClass.READER_ENGINE)

Side = SixfoldSide | PostgresSide


def execute(side: Side, statements: Sequence[str], database: str | None = None) -> None:
    """Run each statement as its own transaction."""
    with psycopg.connect(make_conninfo(side.dsn, dbname=database), autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


def prepare(side: Side) -> None:
    execute(side, ["CREATE DATABASE fixture"])
    execute(side, CREATE, "fixture")
    execute(side, ["CREATE DATABASE truncated TEMPLATE fixture", "CHECKPOINT"])


def copy_database(side: Side) -> None:
    execute(side, ["CREATE DATABASE copy TEMPLATE fixture", "DROP DATABASE copy"])


def create_and_drop(side: Side) -> None:
    """Create and drop the tables, and run a checkpoint, at which PostgreSQL removes their files."""
    execute(side, [*CREATE, f"DROP TABLE {', '.join(NAMES)}", "CHECKPOINT"])


def truncate(side: Side) -> None:
    execute(side, [f"TRUNCATE {', '.join(NAMES)}", "CHECKPOINT"], "truncated")


class Workload(NamedTuple):
    """A named operation on many tables."""

    name: str
    run: Callable[[Side], None]


WORKLOADS: Final = (
    Workload(f"create and drop a database of {TABLES} tables", copy_database),
    Workload(f"create and drop {TABLES} tables", create_and_drop),
    Workload(f"truncate {TABLES} tables", truncate),
)


def until_replayed(side: Side) -> None:
    deadline = time.monotonic() + CATCH_UP_S_MAX
    with side.replication() as replication:
        position = replication.position() if replication else ""
        while replication and not replication.has_replayed(position):
            if time.monotonic() > deadline:
                raise BenchFailed(f"the reader has not caught up within {CATCH_UP_S_MAX:.0f} s")
            time.sleep(0.1)


def cpu_ms(sides: Sequence[Side], workload: Workload, rounds: int) -> list[dict[ProcessClass, float]]:
    """Return the mean CPU time of one run on each side. Background work counts too, so single rounds have no figures."""
    classes = [side.classes() for side in sides]
    before = [Counter(cpu_seconds_by_class(each)) for each in classes]
    for at in order(len(sides), rounds):
        workload.run(sides[at])
    until_replayed(sides[0])
    time.sleep(BACKGROUND_S)
    until_idle([pid for each in classes for pid in each], sample_s=0.3)
    return [
        {
            kind: 1000 * (seconds - start[kind]) / rounds
            for kind, seconds in cpu_seconds_by_class(each).items()
        }
        for each, start in zip(classes, before, strict=True)
    ]


def cells(ours: dict[ProcessClass, float], theirs: dict[ProcessClass, float]) -> list[str]:
    total, plain, reader = sum(ours.values()), sum(theirs.values()), sum(ours.get(each, 0) for each in READER)
    parts = (plain, total, *(ours[kind] for kind in WRITER.values()), reader)
    return [*(f"{ms:.0f}" for ms in parts), f"{total / plain:.1f}", f"{(total - reader) / plain:.1f}"]


def memory_cells(ours: SixfoldSide) -> list[str]:
    found = memory_bytes_by_class(ours.classes())
    kinds = (ProcessClass.WRITER_INSTANCE, ProcessClass.READER_INSTANCE)
    return [f"{found[kind] / 1e6:.0f}" if kind in found else "" for kind in kinds]


def measure_memory(ours: SixfoldSide, copies: int, table: TextTable) -> None:
    say(f"{copies * TABLES:,} tables")
    execute(
        ours, [*(f"CREATE DATABASE copy_{each} TEMPLATE fixture" for each in range(copies)), "CHECKPOINT"]
    )
    until_replayed(ours)
    table.add(f"with {copies * TABLES:,} more tables", *memory_cells(ours))
    execute(ours, [*(f"DROP DATABASE copy_{each}" for each in range(copies)), "CHECKPOINT"])
    until_replayed(ours)
    time.sleep(RELEASE_S)
    table.add(f"{RELEASE_S:.0f} s after they were dropped", *memory_cells(ours))


def measure_tables(
    settings: argparse.Namespace, code: Path, cpu: TextTable, memory: TextTable, folder: Path
) -> None:
    port = settings.base_port
    with (
        sixfold_side(folder / "sixfold", port, BUFFERS, code) as ours,
        postgres_side(folder / "postgres", port + POSTGRES_PORT_STEP, BUFFERS) as plain,
    ):
        ours.up(settings.readers)
        sides: tuple[Side, ...] = (ours, plain)
        for side in sides:
            prepare(side)
        until_replayed(ours)
        until_idle(ours.pids(), sample_s=1.0)
        memory.add("before the workloads", *memory_cells(ours))
        for workload in WORKLOADS:
            say(workload.name)
            cpu.add(workload.name, *cells(*cpu_ms(sides, workload, settings.rounds)))
        if settings.copies:
            measure_memory(ours, settings.copies, memory)


def measure(settings: argparse.Namespace, tables: Sequence[TextTable], folder: Path) -> None:
    cpu, memory, django, fixture = tables
    code, rounds = settings.before.resolve() if settings.before else REPOSITORY, settings.rounds
    parts = {"tables": partial(measure_tables, settings, code, cpu, memory, folder)}
    for engine in ENGINES:
        parts[f"django {engine}"] = partial(
            measure_django, engine, folder, settings.base_port, code, rounds, django
        )
        if not settings.before:  # the fixture runs in this process
            parts[f"fixture {engine}"] = partial(measure_fixture, engine, rounds, fixture)
    for name in matching(settings.only, parts):
        say(name)
        parts[name]()


def main() -> int:
    parser = parser_of("bench.throughput.many_tables", __doc__)
    parser.add_argument("--only", metavar="REGEX", default="", help="run the parts whose name matches")
    parser.add_argument("--rounds", type=positive, default=4, help="of each workload (default %(default)s)")
    parser.add_argument("--readers", type=int, choices=(0, 1), default=1, help="default %(default)s")
    parser.add_argument(
        "--copies",
        type=int,
        default=20,
        help="of the database, for the memory; 0 leaves that out (default %(default)s)",
    )
    parser.add_argument(
        "--code", type=Path, dest="before", metavar="FOLDER", help="measure another checkout of Sixfold"
    )
    settings = parser.parse_args()
    ratios = ("Times PostgreSQL's", "Without the reader")
    cpu = TextTable(("CPU, ms", "PostgreSQL", "Sixfold", *WRITER, "Reader", *ratios))
    memory = TextTable(("Memory without the engine, MB", "Writer", "Reader"))
    django = TextTable(("Django's test runner, s", "Plain server", "Sixfold", "Ratio"))
    fixture = TextTable(
        ("Wait for `sixfold_clone`, s", "First test", "Later tests, median", "Mean", "Without spare clones")
    )
    tables = [cpu, memory, django, fixture]
    return report({"many-tables": tables}, settings, partial(measure, settings, tables))


if __name__ == "__main__":
    raise SystemExit(main())
