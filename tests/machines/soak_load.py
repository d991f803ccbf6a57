"""The soak test's main load: transfers between random rows of a table that is larger than the buffers.

Unlike TPC-B, it inserts no rows, so disk use can level off.
"""

import random
import statistics
import time
from functools import partial
from itertools import takewhile
from typing import Any, Final

from bench.throughput.sustained import third_mib
from cluster.engine import EngineName
from tests.harness.chaos.base_cluster import BaseCluster
from tests.harness.chaos.checks import Finding
from tests.harness.chaos.clients import Attempt, Client, Gate
from tests.harness.chaos.history import Figures, History, figures
from tests.harness.chaos.report import commits_by_second
from tests.harness.chaos.setup import Load
from tests.harness.dialects import ERRORS, Connect, Connection, dialect_of
from tests.harness.ledger import Ledger

_TABLE: Final = "soak.balances"
"""It has its own schema, because the comparison of readers loads all other tables into memory."""
_ROWS_PER_SCALE: Final = 100_000
_CLIENTS: Final = 16
_STATEMENT_S_MAX: Final = 600.0
_WARM_UP_S: Final = 60.0
_MEASURE_S: Final = 60.0
_CATCH_UP_S: Final = 1.0
"""A client skips transactions that are later than this, so that no long burst follows an outage."""
_RATE_SHARE_MIN: Final = 0.9


def buffers_setting(engine: EngineName, scale: int) -> str:
    """Return the setting that makes the buffers about a third as large as the table."""
    mib = third_mib(scale)
    return f"shared_buffers={mib}MB" if engine is EngineName.POSTGRES else f"innodb_buffer_pool_size={mib}M"


def fill(cluster: BaseCluster, scale: int) -> int:
    """Create a table like pgbench's accounts at this scale, and return its number of rows."""
    with cluster.connect() as connection:
        cluster.dialect.limit_statements(connection, _STATEMENT_S_MAX)
        connection.execute("CREATE SCHEMA soak")
        connection.execute(f"CREATE TABLE {_TABLE} (id bigint PRIMARY KEY, balance bigint, filler char(84))")
        connection.execute(f"INSERT INTO {_TABLE} VALUES (0, 0, repeat('x', 84))")
        rows = 1
        while more := min(rows, _ROWS_PER_SCALE, scale * _ROWS_PER_SCALE - rows):
            copied = f"SELECT id + {rows}, 0, filler FROM {_TABLE} WHERE id >= 0 AND id < {more}"
            connection.execute(f"INSERT INTO {_TABLE} {copied}")
            rows += more
        if cluster.engine is EngineName.POSTGRES:
            connection.execute(f"VACUUM ANALYZE {_TABLE}")  # or autovacuum would lower the measured maximum
    return rows


class TransferClient(Client):
    """Transfers an amount between two random rows, on a Poisson schedule."""

    workload = "transfers"

    def __init__(self, rows: int, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.tps: float | None = None
        """The client's rate; None for as fast as possible."""
        self._rows = rows
        self._due_s = 0.0

    def connect(self) -> Connection:
        return self.cluster.connect()

    def think_s(self) -> float:
        if self.tps is None:
            return 0.0
        now_s = time.monotonic()
        self._due_s = max(self._due_s, now_s - _CATCH_UP_S) + self.rng.expovariate(self.tps)
        return max(0.0, self._due_s - now_s)

    def transact(self, connection: Connection, attempt: Attempt) -> None:
        first, second = sorted(self.rng.sample(range(self._rows), 2))  # this order prevents deadlocks
        amount = self.rng.randint(1, 5000)
        connection.execute("BEGIN")
        for row, change in ((first, -amount), (second, amount)):
            connection.execute(f"UPDATE {_TABLE} SET balance = balance + %s WHERE id = %s", (change, row))
        attempt.committing = True
        connection.execute("COMMIT")

    def settle(self, attempt: Attempt) -> None:
        return  # the sum of the balances does not depend on the outcome


class Transfers(Load):
    """The transfer clients. They run as fast as possible until `limit_to_half`."""

    def __init__(self, cluster: BaseCluster, ledger: Ledger, rng: random.Random, rows: int) -> None:
        self._history = History()
        self._maximum_tps = 0.0
        kinds = [partial(TransferClient, rows)] * _CLIENTS
        super().__init__(cluster, self._history, Gate(), ledger, rng, kinds)

    def limit_to_half(self) -> None:
        """Measure the maximum throughput, and continue at half of it."""
        time.sleep(_WARM_UP_S + _MEASURE_S)
        self._maximum_tps = self.recent(_MEASURE_S).ok / _MEASURE_S
        assert self._maximum_tps, f"no transfer has committed: {self.errors()}"
        print(f"maximum throughput: {self._maximum_tps:.0f} transfers a second", flush=True)
        for client in self.clients:
            client.tps = self._maximum_tps / 2 / _CLIENTS

    def recent(self, seconds: float) -> Figures:
        since_s = time.monotonic() - seconds
        return figures(takewhile(lambda each: each.end >= since_s, reversed(self._history.samples)))

    def errors(self) -> list[str]:
        return sorted({each.error for each in self._history.samples if each.error})

    def check_rate(self, begin: float, end: float) -> Finding:
        """Check that the median second had half the maximum throughput."""
        seconds = commits_by_second(self._history.samples, TransferClient.workload, begin, end)
        median, target = statistics.median(seconds), self._maximum_tps / 2
        found = figures(each for each in self._history.samples if each.end >= begin)
        return Finding(
            "throughput",
            [] if median >= _RATE_SHARE_MIN * target else [f"below the target of {target:.0f} a second"],
            f"{found.ok} transfers; median {median:.0f} a second, maximum {self._maximum_tps:.0f};"
            f" p50 {1000 * found.p50_s:.0f} ms, p99 {1000 * found.p99_s:.0f} ms",
        )


def totals(connect: Connect) -> tuple[int, ...]:
    """Return the number of rows, the sum of the balances, and a checksum that grows with each transfer."""
    with connect() as connection:
        dialect_of(connection).limit_statements(connection, _STATEMENT_S_MAX)
        query = f"SELECT count(*), sum(balance), sum(balance * id) FROM {_TABLE}"
        return tuple(map(int, connection.execute(query).fetchone()))


def check_balances(cluster: BaseCluster, rows: int) -> Finding:
    """Check that every transfer is atomic, and on all instances. The readers must have caught up."""
    readers = sorted(set(cluster.instances) - {cluster.writer()})
    try:
        expected = totals(cluster.connect)
        found = {name: totals(partial(cluster.connect, name, reads=True)) for name in readers}
    except ERRORS as error:
        return Finding("balances", [str(error)])
    problems = [
        f"{name} has {each} instead of {expected}" for name, each in found.items() if each != expected
    ]
    if expected[:2] != (rows, 0):
        problems.append(f"{expected[0]} rows sum to {expected[1]}")
    return Finding("balances", problems, f"{rows} rows")
