"""Measures how long an upgrade of the engine makes a client of the gateway wait, with one reader.

    make bench NAME=upgrade ARGS="--cases 1GB,10GB,10000-tables,mysql,minor"

A size is filled by pgbench. `mysql` upgrades about 100 MB from 8.4 to 9, and `minor` upgrades PostgreSQL 18.4.
"""

import json
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psycopg
import pymysql

from bench.databases.mysql_side import SixfoldMySql
from bench.databases.side import HOST, PROGRAMS
from bench.databases.sixfold_side import SixfoldSide
from bench.harness.commands import run
from bench.harness.script import parser_of, report, say
from bench.harness.tables import TextTable
from cluster.engine import Login
from sixfold.local.layout import parse_size

SCALE_BYTES: Final = 15_700_000
"""The size of one unit of pgbench's scale factor, with its index."""
REST_S: Final = 0.01
FILL_S_MAX: Final = 3600

MYSQL_ROWS: Final = """CREATE TABLE accounts (id int PRIMARY KEY, filler char(84) NOT NULL DEFAULT '')
WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 899)
SELECT a.i * 1000 + b.i AS id FROM n AS a, n AS b"""


@dataclass(slots=True)
class Observed:
    """What a client that commits continuously has seen."""

    longest_s: float = 0.0
    errors: int = 0


@contextmanager
def committing(connect: Callable[[], Any]) -> Iterator[Observed]:
    """Commit on one session during the block, and reconnect after each error."""
    observed, stop = Observed(), threading.Event()

    def commit() -> None:
        last_s = time.monotonic()
        while not stop.is_set():
            try:
                with closing(connect()) as connection:
                    while not stop.wait(REST_S):
                        connection.cursor().execute("INSERT INTO beats VALUES (1)")
                        now_s = time.monotonic()
                        observed.longest_s, last_s = max(observed.longest_s, now_s - last_s), now_s
            except (psycopg.Error, pymysql.Error):
                observed.errors += 1

    with closing(connect()) as connection:
        connection.cursor().execute("CREATE TABLE beats (n int)")
    client = threading.Thread(target=commit)
    client.start()
    try:
        yield observed
    finally:
        stop.set()
        client.join()


def fill_postgres(side: SixfoldSide, case: str) -> None:
    if not case.endswith("-tables"):
        scale = 1 if case == "minor" else max(1, round(parse_size(case) / SCALE_BYTES))
        run([str(PROGRAMS / "pgbench"), "-iq", "-I", "dtGvp", f"-s{scale}", side.dsn], timeout_s=FILL_S_MAX)
        return
    with side.connect() as connection:
        for first in range(0, count := int(case.removesuffix("-tables")), 500):
            tables = (
                f"CREATE TABLE t{n} (id int PRIMARY KEY)" for n in range(first, min(first + 500, count))
            )
            connection.execute(";".join(tables))


def measure_case(case: str, folder: Path, port: int) -> list[str]:
    side = SixfoldMySql(folder, port) if case == "mysql" else SixfoldSide(folder, port, "512MB")

    def connect() -> Any:
        if case != "mysql":
            return psycopg.connect(side.dsn, autocommit=True)
        return pymysql.connect(
            host=HOST, port=port, user=Login().user, database=Login().database, autocommit=True
        )

    try:
        side.up(0, "--gateway", *(["--engine-version", "18.4"] if case == "minor" else []))
        say(f"{case}: filling")
        if case == "mysql":
            side.command("sql", MYSQL_ROWS)
        else:
            fill_postgres(side, case)
            side.command("sql", "CHECKPOINT")
        side.command("instances", "add")
        say(f"{case}: upgrading")
        started_s = time.monotonic()
        with committing(connect) as observed:
            done = json.loads(
                side.command("upgrade", *{"mysql": ["9"], "minor": []}.get(case, ["18"]), "--json")
            )
        times = (done["rehearsal_s"], done["downtime_s"], observed.longest_s, time.monotonic() - started_s)
    finally:
        side.down()
    versions = f"{done['from_version']} to {done['to_version']}"
    return [
        case,
        versions,
        *("" if each is None else f"{each:.1f} s" for each in times),
        str(observed.errors),
    ]


def main() -> int:
    parser = parser_of("bench.operations.upgrade", __doc__)
    parser.add_argument("--cases", default="1GB,10000-tables,mysql,minor", help="default %(default)s")
    settings = parser.parse_args()
    table = TextTable(
        (
            "Case",
            "Versions",
            "Predicted",
            "Without a writer",
            "Longest wait",
            "Whole command",
            "Client errors",
        )
    )

    def measure(folder: Path) -> None:
        for case in settings.cases.split(","):
            table.add(*measure_case(case, folder / case, settings.base_port))

    return report({"upgrade": [table]}, settings, measure)


if __name__ == "__main__":
    raise SystemExit(main())
