"""sysbench's workloads, and the results of one run."""

import re
import shutil
from bisect import bisect_left
from itertools import accumulate
from typing import Final, NamedTuple

from bench.databases.mysql_side import MySqlSide
from bench.databases.side import HOST
from bench.harness.commands import follow, run
from bench.harness.errors import BenchFailed
from bench.harness.rounds import PERCENTILES
from bench.harness.sample import INTERVAL_S, Progress, Run
from cluster.engine import Login
from runtime.network.addresses import host_and_port

WRITE_ONLY: Final = "oltp_write_only"
POINT_SELECT: Final = "oltp_point_select"
READ_WRITE: Final = "oltp_read_write"
UPDATE: Final = "oltp_update_non_index"
FILL_S_MAX: Final = 3600.0
LATE_S_MAX: Final = 90.0

_TRANSACTIONS: Final = re.compile(r"^\s*transactions:\s+([1-9]\d*)\s+\(([\d.]+) per sec", re.MULTILINE)
_BUCKET: Final = re.compile(r"^\s*([\d.]+) \|\**\s+(\d+)$", re.MULTILINE)
_PROGRESS: Final = re.compile(r"\[ (\d+)s \] thds: \d+ tps: ([\d.]+)")


class Tables(NamedTuple):
    """The number of sysbench's tables, and the rows of each."""

    number: int
    rows: int


SMALL: Final = Tables(1, 100_000)
"""About 25 MB."""


def tables_at(scale: int) -> Tables:
    """Return tables that are about as large as pgbench's at this scale."""
    return Tables(4, 16_000 * scale)


def check_installed() -> None:
    if shutil.which("sysbench") is None:
        raise BenchFailed("sysbench is missing: install it (Debian: apt-get install sysbench)")


def command_of(side: MySqlSide, workload: str, tables: Tables) -> list[str]:
    return command_at(f"{HOST}:{side.port}", Login().user, workload, tables)


def command_at(address: str, user: str, workload: str, tables: Tables) -> list[str]:
    host, port = host_and_port(address)
    where = [f"--mysql-host={host}", f"--mysql-port={port}"]
    login = [f"--mysql-user={user}", f"--mysql-db={Login().database}"]
    return [
        "sysbench",
        workload,
        "--db-driver=mysql",
        *where,
        *login,
        f"--tables={tables.number}",
        f"--table-size={tables.rows}",
        "--rand-type=uniform",
    ]


def fill(side: MySqlSide, tables: Tables = SMALL) -> None:
    for command in ("cleanup", "prepare"):
        run(
            [*command_of(side, WRITE_ONLY, tables), f"--threads={tables.number}", command],
            timeout_s=FILL_S_MAX,
        )


def work(
    side: MySqlSide,
    workload: str,
    threads: int,
    seconds: int,
    tables: Tables = SMALL,
    progress: Progress | None = None,
) -> Run:
    def on_line(line: str) -> None:
        if progress and (found := _PROGRESS.match(line)):
            progress(int(found[1]), float(found[2]))

    words = [*command_of(side, workload, tables), f"--threads={threads}", f"--time={seconds}", "--histogram"]
    words += [f"--report-interval={INTERVAL_S}"] if progress else []
    text = follow([*words, "run"], on_line, seconds + LATE_S_MAX)
    if (found := _TRANSACTIONS.search(text)) is None:
        raise BenchFailed("sysbench: no transaction completed")
    return Run(int(found[1]), float(found[2]), latencies_of(text))


def latencies_of(text: str) -> list[float]:
    """Return the PERCENTILES of the latency histogram that sysbench has printed, in milliseconds."""
    buckets = _BUCKET.findall(text)
    totals = list(accumulate(int(count) for _, count in buckets))
    return [float(buckets[bisect_left(totals, totals[-1] * each / 100)][0]) for each in PERCENTILES]
