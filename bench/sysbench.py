"""sysbench's workloads, and the results of one run."""

import re
import shutil
from bisect import bisect_left
from itertools import accumulate
from typing import Final

from bench.commands import run
from bench.errors import BenchFailed
from bench.mysql_side import MySqlSide
from bench.rounds import PERCENTILES
from bench.sample import Run
from bench.side import HOST
from cluster.engine import Login

WRITE_ONLY: Final = "oltp_write_only"
POINT_SELECT: Final = "oltp_point_select"
ROWS: Final = 100_000
"""About 25 MB."""
LATE_S_MAX: Final = 90.0

_TRANSACTIONS: Final = re.compile(r"^\s*transactions:\s+([1-9]\d*)\s+\(([\d.]+) per sec", re.MULTILINE)
_BUCKET: Final = re.compile(r"^\s*([\d.]+) \|\**\s+(\d+)$", re.MULTILINE)


def check_installed() -> None:
    if shutil.which("sysbench") is None:
        raise BenchFailed("sysbench is missing: install it (Debian: apt-get install sysbench)")


def _words(side: MySqlSide, workload: str) -> list[str]:
    where = [f"--mysql-host={HOST}", f"--mysql-port={side.port}"]
    login = [f"--mysql-user={Login().user}", f"--mysql-db={Login().database}"]
    return [
        "sysbench",
        workload,
        "--db-driver=mysql",
        *where,
        *login,
        f"--table-size={ROWS}",
        "--rand-type=uniform",
    ]


def fill(side: MySqlSide) -> None:
    for command in ("cleanup", "prepare"):
        run([*_words(side, WRITE_ONLY), command])


def work(side: MySqlSide, workload: str, threads: int, seconds: int) -> Run:
    words = [*_words(side, workload), f"--threads={threads}", f"--time={seconds}", "--histogram", "run"]
    text = run(words, timeout_s=seconds + LATE_S_MAX)
    if (found := _TRANSACTIONS.search(text)) is None:
        raise BenchFailed("sysbench: no transaction completed")
    return Run(int(found[1]), float(found[2]), latencies_of(text))


def latencies_of(text: str) -> list[float]:
    """Return the PERCENTILES of the latency histogram that sysbench has printed, in milliseconds."""
    buckets = _BUCKET.findall(text)
    totals = list(accumulate(int(count) for _, count in buckets))
    return [float(buckets[bisect_left(totals, totals[-1] * each / 100)][0]) for each in PERCENTILES]
