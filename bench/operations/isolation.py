"""Measures the servers' CPU time for one test in a transaction, a template's copy and a clone, by the database's size.

make bench NAME=isolation ARGS="--schema wagtail.sql --megabytes 0 200 2000"
"""

import argparse
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

from bench.databases.postgres import USER, postgres_side
from bench.databases.side import HOST, PROGRAMS
from bench.databases.sixfold_side import SixfoldSide
from bench.harness.commands import run
from bench.harness.processes import CpuMeter, ProcessClass, until_idle
from bench.harness.script import parser_of, positive, report, say
from bench.harness.tables import TextTable
from sixfold.temporary.commands import Commands
from sixfold.temporary.prepared import Preparation
from sixfold.testing import Cluster, Database
from sixfold.testing.database import Template
from sixfold.testing.suite import own_deployment

_CREATE: Final = [
    f"CREATE TABLE table_{n} (id int PRIMARY KEY, amount int); INSERT INTO table_{n} VALUES (1, 1)"
    for n in range(200)
]
_ROWS_PER_MB: Final = 5800
_FILL: Final = (
    "INSERT INTO filler SELECT n, md5(n::text) || repeat('x', 100) FROM generate_series(1, %s) AS n"
)
_IDLE_S_MAX: Final = 120.0

_Isolation = Callable[[], AbstractContextManager[Cluster | Database]]


def _cost(isolation: _Isolation, pids: Sequence[int], tests: int) -> str:
    """Return the CPU time of one test, including the background work that follows, and its elapsed time."""
    until_idle(pids, _IDLE_S_MAX)
    meter = CpuMeter(dict.fromkeys(pids, ProcessClass.OTHERS))
    with meter.polling():
        began_s = time.monotonic()
        for _ in range(tests):
            with isolation() as target, target.connect() as session, session.transaction(force_rollback=True):
                session.execute("INSERT INTO filler VALUES (0, '')")
        elapsed_s = time.monotonic() - began_s
        until_idle(pids, _IDLE_S_MAX)
    return f"{sum(meter.read().values()) / tests:.3f} ({elapsed_s / tests:.2f})"


def _template_cost(cluster: Cluster, pids: Sequence[int], tests: int) -> str:
    template = Template(cluster)
    cost = _cost(template.database, pids, tests)
    with cluster.connect() as session:
        session.execute(f"DROP DATABASE {template.name}")
    return cost


def _measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    schema = settings.schema or folder / "schema.sql"
    if settings.schema is None:
        schema.write_text(";\n".join(_CREATE))
    with (
        own_deployment(Preparation(("--copies", settings.copies))) as suite,
        postgres_side(folder / "plain", settings.base_port, "128MB") as side,
    ):
        ours, filled_mb = suite.cluster, 0
        plain = Cluster(Commands(folder, -1), "", f"postgresql://{USER}@{HOST}:{settings.base_port}/postgres")
        pids = SixfoldSide(ours.folder, 0, "").pids()  # the agent starts the clones
        for each in (ours, plain):
            table_sql = "CREATE TABLE public.filler (id int, body text)"
            run([PROGRAMS / "psql", "-Xqv", "ON_ERROR_STOP=1", "-f", schema, "-c", table_sql, each.url])
        for megabytes in sorted(settings.megabytes):
            say(f"{megabytes} MB")
            for each in (ours, plain):
                with each.connect() as session:
                    session.execute(_FILL, [(megabytes - filled_mb) * _ROWS_PER_MB])
                    session.execute("VACUUM ANALYZE")
                    (size,) = session.execute("SELECT pg_database_size(current_database())").fetchone()
            filled_mb, copies = megabytes, max(1, settings.tests * 20 // (20 + megabytes))
            table.add(
                f"{size / 1e6:.0f} MB",
                _cost(lambda: nullcontext(ours), pids, 20 * settings.tests),
                _cost(partial(suite.clone, 0), pids, settings.tests),
                _template_cost(ours, pids, copies),
                _template_cost(plain, side.pids(), copies),
            )


def main() -> int:
    parser = parser_of("bench.operations.isolation", __doc__)
    parser.add_argument("--schema", type=Path, help="from pg_dump --no-owner (default: 200 small tables)")
    parser.add_argument("--megabytes", type=int, nargs="+", default=[0, 200], help="of further rows")
    parser.add_argument("--copies", default="1", help="as for `sixfold up` (default %(default)s)")
    parser.add_argument("--tests", type=positive, default=10, help="fewer for large templates")
    settings = parser.parse_args()
    table = TextTable(("CPU s (elapsed s)", "Transaction", "Clone", "Template", "Template in a plain server"))
    return report({"isolation": [table]}, settings, partial(_measure, settings, table))


if __name__ == "__main__":
    raise SystemExit(main())
