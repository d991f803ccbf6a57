"""Acknowledged commits survive kill -9 of real processes."""

import random

import pytest

from tests.cluster.fast_path import check_rows, insert_on_the_fast_path, needs_fast_path
from tests.cluster.kill_loop import run_round
from tests.harness.ledger import Ledger
from tests.harness.real_cluster import Cluster


@pytest.fixture
def cluster(reused: Cluster) -> Cluster:
    return reused


@needs_fast_path
def test_commits_on_the_fast_path_survive_a_crash_of_all_processes(cluster: Cluster) -> None:
    pids = cluster.pids()
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY, v text)")
        count = insert_on_the_fast_path(cluster, connection)
        cluster.kill_everything(pids)
    cluster.up()
    check_rows(cluster, count)


def test_acknowledged_commits_survive_a_crash_of_all_processes_under_load(cluster: Cluster) -> None:
    """`make stress NAME=kill` does the same fifty times."""
    seed = random.SystemRandom().randrange(1 << 32)
    rng = random.Random(seed)
    ledger = Ledger(cluster.connect)
    ledger.set_up()
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY, v text)")
        connection.execute("INSERT INTO t VALUES (1, 'one'), (2, NULL)")
    for _ in range(2):
        verdict = run_round(cluster, ledger, rng)
        assert verdict, f"seed {seed}: {verdict}"
        assert verdict.rows >= len(ledger.acknowledged) > 0
    with cluster.connect() as connection:
        assert connection.execute("SELECT id, v FROM t ORDER BY id").fetchall() == [(1, "one"), (2, None)]
