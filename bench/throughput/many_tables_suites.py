"""The parts of many_tables.py that measure test suites: Django's against one plain server, and the wait for a clone."""

import json
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import mean, median
from typing import Final

from bench.databases.mysql_plain import PlainMySql, plain_mysql
from bench.databases.mysql_side import SixfoldMySql, fetched_server
from bench.databases.peers import Peer
from bench.databases.postgres import USER, PostgresSide, postgres_side
from bench.databases.side import HOST
from bench.databases.sixfold_side import REPOSITORY, SixfoldSide, sixfold_side
from bench.harness.commands import run
from bench.harness.tables import TextTable
from bench.harness.turns import take_turns
from bench.throughput.postgres import POSTGRES_PORT_STEP
from cluster.engine import Login
from sixfold.testing import temporary_cluster
from sixfold.testing.clone_pool import ClonePool

ENGINES: Final = {"PostgreSQL": "postgres", "MySQL": "mysql"}
BUFFERS: Final = "512MB"

_TEST_S: Final = 1.0
_TESTS_A_ROUND: Final = 5

_Side = SixfoldSide | PostgresSide | PlainMySql


@contextmanager
def _servers(engine: str, folder: Path, port: int, code: Path) -> Iterator[dict[_Side, tuple[object, ...]]]:
    """Run a plain server, and Sixfold without a reader. Yield the suite's arguments for each, in this order."""
    login, plain_port = Login(), port + POSTGRES_PORT_STEP
    own_folder, plain_folder = folder / f"suite-{engine}", folder / f"suite-{engine}-plain"
    ours: SixfoldSide
    plain: _Side
    with ExitStack() as stack:
        if engine == "MySQL":
            ours, peer, plain_login = (
                SixfoldMySql(own_folder, port, code),
                Peer(engine, 0, 0),
                (login.user, login.database),
            )
            stack.callback(ours.down)
            plain = stack.enter_context(
                plain_mysql(plain_folder, plain_port, fetched_server(), (), peer, keeps_data=False)
            )
        else:
            ours, plain_login = (
                stack.enter_context(sixfold_side(own_folder, port, BUFFERS, code)),
                (USER, "postgres"),
            )
            plain = stack.enter_context(postgres_side(plain_folder, plain_port, BUFFERS))
        ours.up()
        yield {plain: (HOST, plain_port, *plain_login), ours: (HOST, port, login.user, login.database)}


def measure_django(engine: str, folder: Path, port: int, code: Path, rounds: int, table: TextTable) -> None:
    with _servers(engine, folder, port, code) as servers:

        def phases(side: _Side) -> dict[str, float]:
            words = [
                sys.executable,
                "-m",
                "tests.clients.django_suite",
                engine.lower(),
                *map(str, servers[side]),
            ]
            seconds = json.loads(run(words, cwd=REPOSITORY))
            return {**seconds, "in all": sum(seconds.values())}

        samples = take_turns(list(servers), rounds, phases)
    for phase in samples[0][0]:
        plain_s, ours_s = (median(each[phase] for each in side) for side in samples)
        table.add(f"{engine}: {phase}", f"{plain_s:.2f}", f"{ours_s:.2f}", f"{ours_s / plain_s:.2f}")


def measure_fixture(engine: str, rounds: int, table: TextTable) -> None:
    """Time the setup and teardown of `sixfold_clone` around tests that sleep."""
    with temporary_cluster("--engine", ENGINES[engine]) as cluster, ClonePool(cluster) as pool:
        cluster.run("sql", "CREATE TABLE orders (id int PRIMARY KEY)")
        first, *others = [_wait_s(pool) for _ in range(1 + rounds * _TESTS_A_ROUND)]
        pool.disable()
        without = median(_wait_s(pool) for _ in range(rounds))
    table.add(engine, *(f"{each:.2f}" for each in (first, median(others), mean(others), without)))


def _wait_s(pool: ClonePool) -> float:
    began_s = time.monotonic()
    with pool.clone():
        time.sleep(_TEST_S)
    return time.monotonic() - began_s - _TEST_S
