"""Measures the CPU time of each step that a test suite meets, with one copy, against a plain server.

    make bench NAME=first-steps ARGS="--megabytes 10 2000"
    make bench NAME=first-steps ARGS="--engine mysql --migrations schema.sql"

Each step is the command that a user would call. Its time is that of the whole machine, until the servers are idle again.
The plain server has its engine's default settings, and PostgreSQL has data checksums.
"""

import argparse
import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from bench.databases.mysql_side import fetched_server
from bench.databases.side import PROGRAMS
from bench.databases.sixfold_side import sixfold_side
from bench.harness.commands import failure_line
from bench.harness.errors import BenchFailed
from bench.harness.processes import machine_cpu_seconds, until_idle
from bench.harness.script import parser_of, positive, report, say
from bench.harness.tables import TextTable
from cluster.engine import EngineName
from tests.harness.plain_servers import serving

_MIGRATION: Final = """BEGIN;
CREATE TABLE t{n} (id bigint PRIMARY KEY, name varchar(80) UNIQUE, parent bigint);
ALTER TABLE t{n} ADD note text, ADD FOREIGN KEY (parent) REFERENCES t0 (id);
CREATE INDEX t{n}_by_parent ON t{n} (parent, id);
INSERT INTO t{n} (id, name) VALUES (1, 'first');
COMMIT;
"""
_MIGRATIONS: Final = 200
_ORDERS: Final = "CREATE TABLE orders{} (id bigint PRIMARY KEY, customer int, placed timestamp, note text);\n"
_TABLES: Final = 4
_ROWS_PER_MB: Final = 6000
_INSERT_ROWS: Final = 5000
_DEFAULTS: Final = {
    EngineName.POSTGRES: ("--fsync=on",),
    EngineName.MYSQL: (
        "--innodb-flush-log-at-trx-commit=1",
        "--innodb-flush-method=O_DIRECT",
        "--log-bin=binlog",
        "--performance-schema=ON",
    ),
}
"""These take back the shortcuts of the tests' plain server."""


class Cost(NamedTuple):
    """What one step took."""

    cpu_s: float
    elapsed_s: float

    def __str__(self) -> str:
        return f"{self.cpu_s:.2f} ({self.elapsed_s:.2f})"


def _dump(engine: EngineName, megabytes: int) -> Iterator[str]:
    """Yield tables of text in the form of pg_dump or mysqldump."""
    rng = random.Random(0)
    words = [rng.randbytes(rng.randrange(1, 5)).hex() for _ in range(5000)]
    notes = [" ".join(rng.choices(words, k=rng.randrange(5, 40))) for _ in range(100_000)]
    for table in range(_TABLES):
        index = f"CREATE INDEX orders{table}_by_customer ON orders{table} (customer);\n"
        yield _ORDERS.format(table) + index * (engine is EngineName.MYSQL)
        yield f"COPY orders{table} FROM stdin;\n" * (engine is EngineName.POSTGRES)
        for first in range(0, megabytes * _ROWS_PER_MB // _TABLES, _INSERT_ROWS):
            rows = [
                (n, n * 7919 % 100_003, f"2024-03-{1 + n % 28:02} 12:{n % 60:02}:00", note)
                for n, note in enumerate(rng.choices(notes, k=_INSERT_ROWS), first)
            ]
            if engine is EngineName.MYSQL:
                yield f"INSERT INTO orders{table} VALUES {','.join(map(repr, rows))};\n"
            else:
                yield "".join("\t".join(map(str, each)) + "\n" for each in rows)
        yield f"\\.\n{index}" * (engine is EngineName.POSTGRES)


def _sql(url: str, database: str, script: str | Path) -> None:
    """Run statements, or a file, with the engine's own client."""
    to = urlsplit(url)
    words: list[str | Path] = [PROGRAMS / "psql", "-Xqv", "ON_ERROR_STOP=1"]
    if to.scheme == "mysql":
        words = [fetched_server().with_name("mysql"), "--no-defaults", "--ssl-mode=DISABLED"]
        words += [f"-h{to.hostname}", f"-P{to.port}", f"-u{to.username}", database or to.path[1:]]
    else:
        words.append(to._replace(path=database or to.path).geturl())
    with ExitStack() as stack:
        given = (
            {"input": script} if isinstance(script, str) else {"stdin": stack.enter_context(script.open())}
        )
        done = subprocess.run(words, capture_output=True, text=True, **given)
    if done.returncode:
        raise BenchFailed(failure_line(done.stderr))


@contextmanager
def _step(costs: dict[str, Cost], pids: Callable[[], list[int]], name: str) -> Iterator[None]:
    cpu_s, began_s = machine_cpu_seconds(), time.monotonic()
    yield
    elapsed_s, own_s = time.monotonic() - began_s, time.process_time()
    until_idle(pids(), longest_s=120, sample_s=0.5)
    costs[name] = Cost(machine_cpu_seconds() - cpu_s - (time.process_time() - own_s), elapsed_s)
    say(f"{name}: {costs[name]}")


def _fill(step: Callable[[str], AbstractContextManager[None]], url: str, files: dict[str, Path]) -> None:
    for name, file in files.items():
        database = file.stem
        _sql(url, "", f"CREATE DATABASE {database}")
        with step(name):
            _sql(url, database, file)
        if urlsplit(url).scheme != "mysql":
            with step(f"{name}: template"):
                _sql(url, "", f"CREATE DATABASE copy TEMPLATE {database}; DROP DATABASE copy")


def _of_plain(engine: EngineName, folder: Path, files: dict[str, Path]) -> dict[str, Cost]:
    costs, pids = dict[str, Cost](), list[int]()
    step = partial(_step, costs, lambda: pids)
    folder.mkdir()
    if os.geteuid() == 0:
        shutil.chown(folder, "nobody")
    with ExitStack() as stack:
        with step("Start"):
            checksums = ["--data-checksums"] * (engine is EngineName.POSTGRES)
            url, server = stack.enter_context(serving(engine, folder, *_DEFAULTS[engine], creation=checksums))
            pids.append(server.pid)
        _fill(step, url, files)
        with step("Stop"):
            server.terminate()
            server.wait()
    shutil.rmtree(folder)
    return costs


def _of_sixfold(settings: argparse.Namespace, folder: Path, files: dict[str, Path]) -> dict[str, Cost]:
    costs = dict[str, Cost]()
    options = (
        f"--engine={settings.engine}",
        f"--copies={settings.copies}",
        f"--base-port={settings.base_port}",
    )
    with sixfold_side(folder, settings.base_port, "") as side:
        step = partial(_step, costs, side.pids)
        with step("Start"):
            url = json.loads(side.command("up", "--detach", "--json", "--readers=0", *options))["url"]
        _fill(step, url, files)
        with step("Clone"):
            url = json.loads(side.command("clone", "test", "--json"))["url"]
        with step("First query"):
            _sql(url, list(files.values())[-1].stem, "SELECT * FROM orders0 WHERE customer = 7919")
        with step("Delete"):
            side.command("clusters", "delete", "test", "--yes")
        with step("Stop"):
            side.down()
    shutil.rmtree(folder)
    return costs


def _measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    files = {"Migrations": folder / "migrated.sql"}
    generated = "".join(_MIGRATION.format(n=n) for n in range(_MIGRATIONS))
    files["Migrations"].write_text(settings.migrations.read_text() if settings.migrations else generated)
    for megabytes in settings.megabytes:
        files[f"Restore of {megabytes} MB"] = folder / f"restored{megabytes}.sql"
        with (folder / f"restored{megabytes}.sql").open("w") as file:
            file.writelines(_dump(settings.engine, megabytes))
    os.sync()
    plain = _of_plain(settings.engine, folder / "plain", files)
    for name, cost in _of_sixfold(settings, folder / "sixfold", files).items():
        ratio = f"{cost.cpu_s / plain[name].cpu_s:.1f}" if name in plain and plain[name].cpu_s > 0 else ""
        table.add(name, str(cost), str(plain.get(name, "")), ratio)


def main() -> int:
    parser = parser_of("bench.operations.first_steps", __doc__)
    parser.add_argument("--engine", type=EngineName, choices=list(EngineName), default=EngineName.POSTGRES)
    parser.add_argument("--megabytes", type=positive, nargs="+", default=[10, 260], help="of each dump")
    parser.add_argument("--migrations", type=Path, help="a file of SQL (default: 200 small tables)")
    parser.add_argument("--copies", default="1", help="as for `sixfold up` (default %(default)s)")
    settings = parser.parse_args()
    table = TextTable(("CPU s (elapsed s)", "Sixfold", "Plain server", "Ratio of CPU"))
    server = fetched_server if settings.engine is EngineName.MYSQL else lambda: PROGRAMS / "postgres"
    return report(
        {f"first-steps-{settings.engine}": [table]}, settings, partial(_measure, settings, table), server
    )


if __name__ == "__main__":
    raise SystemExit(main())
