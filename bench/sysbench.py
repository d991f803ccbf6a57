"""sysbench's workloads, and what one run of sysbench says."""

import re
import shutil
from typing import Final

from bench.commands import run
from bench.errors import BenchFailed
from bench.mysql_side import MySqlSide
from bench.processes import cpu_seconds, until_idle
from bench.side import HOST
from bench.turns import Sample
from volume.database import Login

WRITE_ONLY: Final = "oltp_write_only"
POINT_SELECT: Final = "oltp_point_select"
ROWS: Final = 100_000
"""Some 25 MB."""
LATE_S_MAX: Final = 90.0

_TRANSACTIONS: Final = re.compile(r"^\s*transactions:\s+([1-9]\d*)\s+\(([\d.]+) per sec", re.MULTILINE)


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
    run([*_words(side, WRITE_ONLY), "prepare"])


def work(workload: str, threads: int, seconds: int, side: MySqlSide) -> tuple[int, float]:
    """How many transactions there were, in all and in a second."""
    words = [*_words(side, workload), f"--threads={threads}", f"--time={seconds}", "run"]
    if (found := _TRANSACTIONS.search(run(words, timeout_s=seconds + LATE_S_MAX))) is None:
        raise BenchFailed("sysbench: no transaction was answered")
    return int(found[1]), float(found[2])


def measure(workload: str, threads: int, seconds: int, side: MySqlSide) -> Sample:
    """Transactions a second, and the CPU time of all the database's processes for one."""
    before = cpu_seconds(side.pids())
    transactions, tps = work(workload, threads, seconds, side)
    until_idle(side.pids(), longest_s=10, look_s=0.2)  # copies that are behind still work for this run
    return Sample(tps, 1000 * (cpu_seconds(side.pids()) - before) / transactions)
