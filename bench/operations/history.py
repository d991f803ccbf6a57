"""Measures `sixfold when` over many commits, and `sixfold diff` of a large table with a few changed rows.

make bench NAME=history ARGS="--commits 10000 --sizes 100MB"     a short run
"""

import argparse
import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from bench.databases.mysql_side import SixfoldMySql
from bench.databases.sixfold_side import REPOSITORY, SixfoldSide
from bench.harness.commands import start
from bench.harness.errors import BenchFailed
from bench.harness.processes import until_idle
from bench.harness.script import data_folder, parser_of, positive, report, say
from bench.harness.tables import TextTable
from cluster.engine import EngineName
from sixfold.local.layout import parse_size
from sixfold.testing.drivers import DRIVERS, rows

CLIENTS: Final = 40
CHANGED_ROWS: Final = 100
ROW_BYTES: Final = 440
SETTLE_S_MAX: Final = 10.0

_INSERTER: Final = {
    EngineName.POSTGRES: "CREATE PROCEDURE inserts(first int, last int) LANGUAGE plpgsql"
    " AS 'BEGIN FOR n IN first .. last LOOP INSERT INTO events VALUES (n); COMMIT; END LOOP; END'",
    EngineName.MYSQL: "CREATE PROCEDURE inserts(n int, last int)"
    " WHILE n <= last DO INSERT INTO events VALUES (n); SET n = n + 1; END WHILE",
}


class History:
    """The measurements on one engine's cluster. The file `marks` remembers which data a kept cluster has."""

    def __init__(self, engine: EngineName, side: SixfoldSide, port: int) -> None:
        self._engine, self._side = engine, side
        self._url = (
            f"{'mysql' if engine is EngineName.MYSQL else 'postgresql'}://sixfold@127.0.0.1:{port}/main"
        )
        self._file = side.folder.path.with_name("marks")
        self._marks: dict[str, list[str]] = json.loads(self._file.read_text()) if self._file.exists() else {}

    def _execute(self, *statements: str) -> None:
        with closing(DRIVERS[self._engine].connect(self._url)) as session, session.cursor() as cursor:
            for each in statements:
                cursor.execute(each)

    def _mark(self, name: str, begin: str) -> None:
        self._marks[name] = [begin, _now()]
        self._file.write_text(json.dumps(self._marks))

    def when(self, commits: int) -> tuple[str, str]:
        if (name := f"when {commits}") not in self._marks:
            self._execute("DROP TABLE IF EXISTS events, customers", "DROP PROCEDURE IF EXISTS inserts")
            self._execute(*(f"CREATE TABLE {each} (id int PRIMARY KEY)" for each in ("events", "customers")))
            self._execute(_INSERTER[self._engine], "INSERT INTO customers VALUES (1), (2)")
            since, early = _now(), commits * 3 // 7
            self._commit(0, early)
            self._execute("DELETE FROM customers")
            self._commit(early, commits)
            self._mark(name, since)
        since, until = self._marks[name]
        found, took_s, _ = self._timed(
            "when", "SELECT count(*) FROM customers", "--since", since, "--until", until
        )
        if found["old"]["rows"] != [["2"]]:
            raise BenchFailed(f"when found {found}")
        return f"`when` over {commits:,} commits", f"{took_s:.1f} s, with {found['clones']} clones"

    def _commit(self, first: int, end: int) -> None:
        bounds = [first + (end - first) * number // CLIENTS for number in range(CLIENTS + 1)]
        calls = (f"CALL inserts({bounds[number]}, {bounds[number + 1] - 1})" for number in range(CLIENTS))
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(self._execute, calls))

    def diff(self, size: int) -> tuple[str, str]:
        count = size // ROW_BYTES
        if (name := f"diff {size}") not in self._marks:
            self._fill(count)
            before = _now()
            changed = ", ".join(str(1 + number * (count // CHANGED_ROWS)) for number in range(CHANGED_ROWS))
            self._execute(f"UPDATE large SET amount = amount + 1 WHERE id IN ({changed})")
            self._mark(name, before)
        at, to = self._marks[name]
        found, took_s, peak = self._timed("diff", "--at", at, "--to", to)
        if [each["updated"] for each in found["tables"]] != [CHANGED_ROWS]:
            raise BenchFailed(f"diff found {found}")
        what = f"`diff` of {size / 1e6:,.0f} MB with {CHANGED_ROWS} changed rows"
        return what, f"{took_s:.1f} s, {peak / 1e6:.0f} MB of memory"

    def _fill(self, count: int) -> None:
        """Let the table grow to this many rows, by copying some of its rows at a time."""
        self._execute("CREATE TABLE IF NOT EXISTS large (id int PRIMARY KEY, amount int, note varchar(400))")
        with closing(DRIVERS[self._engine].connect(self._url)) as session:
            while (have := rows(session, "SELECT coalesce(max(id), 0) FROM large")[0][0]) < count:
                source = (
                    f"large WHERE id <= {min(count - have, 100_000)}" if have else "(SELECT 1 AS id) AS one"
                )
                note = f"concat(md5(concat(id + {have})), repeat('x', 368))"
                self._execute(f"INSERT INTO large SELECT id + {have}, 0, {note} FROM {source}")
        if self._engine is EngineName.POSTGRES:
            self._execute("VACUUM ANALYZE large", "CHECKPOINT")

    def _timed(self, *words: str) -> tuple[Any, float, int]:
        """Return a command's result, its duration, and the peak of its resident memory in bytes."""
        until_idle(self._side.pids(), SETTLE_S_MAX)
        began_s, peak = time.monotonic(), 0
        command = [sys.executable, "-m", "sixfold", *words, "--json", "--dir", str(self._side.folder.path)]
        with start(command, cwd=REPOSITORY) as process:
            while process.poll() is None:
                with suppress(OSError):
                    status = Path(f"/proc/{process.pid}/status").read_text()
                    peak = max([peak, *(1024 * int(each) for each in re.findall(r"VmHWM:\s*(\d+)", status))])
                time.sleep(0.05)
            output, errors = process.communicate()
        if process.returncode:
            raise BenchFailed(errors)
        return json.loads(output), time.monotonic() - began_s, peak


def _now() -> str:
    return datetime.now(UTC).isoformat()


def measure(settings: argparse.Namespace, table: TextTable, work: Path) -> None:
    for engine in map(EngineName, settings.engines.split(",")):
        folder, port = data_folder(settings.keep, work, engine) / "sixfold", settings.base_port
        side = (
            SixfoldMySql(folder, port) if engine is EngineName.MYSQL else SixfoldSide(folder, port, "128MB")
        )
        try:
            side.up()
            history = History(engine, side, port)
            if settings.only != "diff":
                _add(table, engine, *history.when(settings.commits))
            for size in () if settings.only == "when" else settings.sizes.split(","):
                _add(table, engine, *history.diff(parse_size(size)))
        finally:
            side.down()


def _add(table: TextTable, engine: EngineName, what: str, result: str) -> None:
    say(f"{engine.label}, {what}: {result}")
    table.add(what, engine.label, result)


def main() -> int:
    parser = parser_of("bench.operations.history", __doc__)
    parser.add_argument("--engines", default="postgres,mysql", help="(default %(default)s)")
    parser.add_argument("--only", choices=("when", "diff"), help="measure only this command")
    parser.add_argument("--commits", type=positive, default=1_000_000, help="to search (default %(default)s)")
    parser.add_argument("--sizes", default="100MB,1GB", help="to compare, ascending (default %(default)s)")
    parser.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="keep the data there, and reuse it next time"
    )
    settings = parser.parse_args()
    table = TextTable(("Measurement", "Engine", "Result"))
    return report({"history": [table]}, settings, lambda work: measure(settings, table, work))


if __name__ == "__main__":
    raise SystemExit(main())
