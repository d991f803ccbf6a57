"""A busy database of either engine, for measurements that interrupt or copy it: its clients, and its consistency checks."""

import argparse
import re
import subprocess
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from statistics import mean
from threading import Event, Thread
from typing import Any, Final, Protocol

import psycopg
import pymysql
from psycopg.conninfo import make_conninfo

from bench.databases import pgbench, sysbench
from bench.databases.cluster_state import Cluster, until
from bench.databases.mysql_side import Connection, SixfoldMySql, ask, connect, fetched_server
from bench.databases.side import PROGRAMS
from bench.databases.sixfold_side import REPOSITORY, SixfoldSide
from bench.harness.commands import failure_line, run, start
from bench.harness.errors import BenchFailed
from bench.harness.script import data_folder, positive
from bench.throughput.postgres import POSTGRES_PORT_STEP
from bench.throughput.sustained import third_mib
from cluster.engine import Login
from runtime.network.addresses import host_and_port

CLIENTS: Final = 16
_FOREVER_S: Final = 86_400
_RETRY_S: Final = 0.05
_TPS: Final = re.compile(r"progress: [\d.]+ s, ([\d.]+) tps|\] thds: \d+ tps: ([\d.]+)")

_SUMS_AGREE: Final = """
SELECT total = ALL (VALUES ((SELECT sum(abalance) FROM pgbench_accounts)), ((SELECT sum(tbalance) FROM pgbench_tellers)))
  FROM (SELECT sum(bbalance) AS total FROM pgbench_branches) AS branches"""

Ask = Callable[[str], Any]
"""Runs a statement, and returns its first value, if any."""


class BusyDatabase(Protocol):
    """What differs between the engines. `address` is HOST:PORT of a cluster's endpoint."""

    side: SixfoldSide
    options: Sequence[str]
    """The options of `sixfold up`."""

    def client(self) -> Sequence[str | Path]:
        """Return the command of the load. It prints its throughput every second."""
        ...

    @contextmanager
    def running(self, cache_mib: int | None = None, *, is_secure: bool = False) -> Iterator[None]:
        """Run the deployment, with one reader."""
        side = self.side
        try:
            (side.up_secure if is_secure else side.up)(1, *self.options, *side.cache_options(cache_mib))
            if not is_secure:
                until(Cluster(side).all_serve)
            yield
        finally:
            side.down()

    def may_connect(self) -> bool:
        """Return False if a start of the load would only take CPU time from the recovery."""
        return True

    def fill(self) -> None:
        """Create the tables, unless they exist."""

    def session(self, address: str) -> AbstractContextManager[Ask]: ...

    def ask(self, address: str, statement: str) -> Any:
        """Run a statement on a new connection."""
        with self.session(address) as ask:
            return ask(statement)

    def check(self, address: str) -> None:
        """Check the tables with the engine's own tools. Raises BenchFailed."""


class BusyPostgres(BusyDatabase):
    """pgbench's TPC-B."""

    def __init__(self, folder: Path, port: int, scale: int, code: Path) -> None:
        self.side = SixfoldSide(folder, port, f"{third_mib(scale)}MB", code)
        self.options: Sequence[str] = ()
        self._scale = scale

    def client(self) -> Sequence[str | Path]:
        words = f"-n -M prepared -c {CLIENTS} -j {pgbench.THREADS_MAX} -P 1 -T {_FOREVER_S}".split()
        return [PROGRAMS / "pgbench", *words, self.side.dsn]

    def fill(self) -> None:
        if not pgbench.is_filled(self.side):
            pgbench.fill(self.side, scale=self._scale)

    @contextmanager
    def session(self, address: str) -> Iterator[Ask]:
        def first_value(statement: str) -> Any:
            cursor = connection.execute(statement)
            return cursor.fetchall()[0][0] if cursor.description else None

        with psycopg.connect(self._dsn(address), autocommit=True) as connection:
            yield first_value

    def check(self, address: str) -> None:
        if not self.ask(address, _SUMS_AGREE):
            raise BenchFailed("the balances of pgbench's accounts, tellers and branches differ")
        run([PROGRAMS / "pg_amcheck", "--install-missing", "--heapallindexed", self._dsn(address)])

    def _dsn(self, address: str) -> str:
        host, port = host_and_port(address)
        return make_conninfo(self.side.dsn, host=host, port=port)


class BusyMySql(BusyDatabase):
    """sysbench's read-write workload."""

    def __init__(self, folder: Path, port: int, scale: int, code: Path) -> None:
        sysbench.check_installed()
        self.side: SixfoldSide
        self.side = self._side = SixfoldMySql(folder, port, code)
        self._tables = sysbench.tables_at(scale)
        self.options: Sequence[str] = ("--set", f"innodb_buffer_pool_size={third_mib(scale)}M")

    def client(self) -> Sequence[str | Path]:
        words = sysbench.command_of(self._side, sysbench.READ_WRITE, self._tables)
        return [*words, f"--threads={CLIENTS}", "--time=0", "--report-interval=1", "run"]

    def may_connect(self) -> bool:
        with suppress(pymysql.OperationalError), connect(self._side.port):
            return True
        return False

    def fill(self) -> None:
        # sysbench creates a table's secondary index last.
        indexes = f"FROM information_schema.statistics WHERE table_schema = '{Login().database}' AND index_name LIKE 'k\\_%'"
        if self.ask(self.side.folder.load().endpoint, f"SELECT count(*) {indexes}") < self._tables.number:
            sysbench.fill(self._side, self._tables)

    @contextmanager
    def session(self, address: str) -> Iterator[Ask]:
        with _connect(address) as connection:
            yield lambda statement: next((row[0] for row in ask(connection, statement)), None)

    def check(self, address: str) -> None:
        with _connect(address) as connection:
            for table in (f"sbtest{number + 1}" for number in range(self._tables.number)):
                if (verdict := ask(connection, f"CHECK TABLE {table}")[-1][-1]) != "OK":
                    raise BenchFailed(f"CHECK TABLE {table}: {verdict}")
                # Each transaction inserts the row that it has deleted.
                if (rows := ask(connection, f"SELECT count(*) FROM {table}")[0][0]) != self._tables.rows:
                    raise BenchFailed(f"{table} has {rows} rows instead of {self._tables.rows}")


def _connect(address: str) -> "Connection[Any]":
    host, port = host_and_port(address)
    return connect(port, host)


ENGINES: Final[dict[str, tuple[Callable[[Path, int, int, Path], BusyDatabase], str]]] = {
    "postgres": (BusyPostgres, "pgbench"),
    "mysql": (BusyMySql, "sysbench"),
}
"""Each engine's database, and the name under which the comparisons with peers keep the same one."""


def add_busy_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--engine", choices=ENGINES, default="postgres", help="(default %(default)s)")
    parser.add_argument("--scale", type=positive, default=50, help="as pgbench's (default %(default)s)")
    parser.add_argument("--seconds", type=positive, default=60, help="of a measurement (default %(default)s)")
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")


def busy_databases(
    settings: argparse.Namespace, engine: str, temporary: Path, *, is_secure: bool = False
) -> list[BusyDatabase]:
    """Return the database of this checkout, and that of --before, if any."""
    new, name = ENGINES[engine]
    folder = data_folder(settings.keep, temporary, f"{name}-{settings.scale}{'-secure' if is_secure else ''}")
    found = [new(folder / "sixfold", settings.base_port, settings.scale, REPOSITORY)]
    if settings.before:
        port = settings.base_port + 2 * POSTGRES_PORT_STEP
        found.append(new(folder / "before", port, settings.scale, settings.before.resolve()))
    return found


def server_of(engine: str) -> Callable[[], Path]:
    return fetched_server if engine == "mysql" else lambda: PROGRAMS / "postgres"


class Clients:
    """Runs the load, and starts it again whenever it has lost its server."""

    def __init__(self, command: Sequence[str | Path], may_connect: Callable[[], bool]) -> None:
        self.failures = 0
        """How often the load has ended with an error."""
        self._command = command
        self._may_connect = may_connect
        self._output = deque[str](maxlen=20)
        self._seconds: list[tuple[float, float]] = []
        """The end of each second that the load has reported, with its transactions."""
        self._stopped = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._stopped.wait(_RETRY_S):
            if not self._may_connect():
                continue
            with start(self._command, errors=subprocess.STDOUT) as process:
                for line in process.stdout or ():
                    if found := _TPS.search(line):
                        self._seconds.append((time.monotonic(), float(found[1] or found[2])))
                    else:
                        self._output.append(line)
                    if self._stopped.is_set():
                        process.kill()
            self.failures += not self._stopped.is_set()

    def check(self) -> None:
        """Raise BenchFailed if the load has ever stopped with an error."""
        if self.failures:
            raise BenchFailed(f"the load has failed: {failure_line(''.join(self._output))}")

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def tps(self, from_s: float, until_s: float) -> float:
        """Return the mean throughput of the seconds that ended in this interval; 0 if there are none."""
        return mean([tps for at_s, tps in self._seconds if from_s < at_s <= until_s] or [0.0])


@contextmanager
def clients(database: BusyDatabase) -> Iterator[Clients]:
    running = Clients(database.client(), database.may_connect)
    try:
        yield running
    finally:
        running.stop()
