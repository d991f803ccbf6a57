"""Storage nodes are killed one after another, and restarted."""

import threading
import time

import psycopg
import pytest

from tests.harness.real_cluster import Cluster

_DOWN_S_MAX = 10.0
_A_WHILE_S = 3.0


@pytest.fixture
def cluster(reused: Cluster) -> Cluster:
    return reused


def test_writes_survive_two_lost_nodes_and_block_while_three_are_lost(cluster: Cluster) -> None:
    with cluster.connect() as writing, cluster.connect() as reading:
        writing.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
        cluster.kill("s1")
        cluster.kill("s2")
        writing.execute("INSERT INTO t VALUES (1)")
        cluster.until(
            lambda: "4 of 6 copies of pg0 are available. Commits continue" in cluster.must("status")
        )

        cluster.kill("s3")
        insert = _Insert(writing, 2)
        cluster.until(lambda: "3 answer" in _state(cluster))
        assert insert.is_alive(), "a commit was answered with three copies"
        assert reading.execute("SELECT id FROM t").fetchall() == [(1,)]

        cluster.start("s3")
        insert.must_end()
        assert reading.execute("SELECT id FROM t ORDER BY id").fetchall() == [(1,), (2,)]
    cluster.start("az1")
    cluster.until(cluster.all_copies_are_alike)


@pytest.mark.long
def test_a_cluster_without_a_quorum_can_be_stopped_and_loses_nothing(cluster: Cluster) -> None:
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
        connection.execute("INSERT INTO t VALUES (1)")
        cluster.kill("az1")
        cluster.kill("s3")
        cluster.start("db1")
        began = time.monotonic()
        assert cluster.run("down").returncode == 0
        assert time.monotonic() - began < _DOWN_S_MAX + _A_WHILE_S
    cluster.up()
    with cluster.connect() as connection:
        assert connection.execute("SELECT id FROM t").fetchall() == [(1,)]


def test_a_zone_dies_and_comes_back(cluster: Cluster) -> None:
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t (id bigint PRIMARY KEY)")
        cluster.kill("az3")
        for number in range(50):
            connection.execute("INSERT INTO t VALUES (%s)", (number,))
        cluster.start("az3")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (50,)
    cluster.kill("db1")
    cluster.until(cluster.all_copies_are_alike)


class _Insert(threading.Thread):
    """A thread that inserts one row, however long the commit takes."""

    def __init__(self, connection: psycopg.Connection, row: int) -> None:  # type: ignore[type-arg]
        super().__init__(daemon=True)
        self._connection = connection
        self._row = row
        self._error: psycopg.Error | None = None
        self.start()

    def run(self) -> None:
        try:
            self._connection.execute("INSERT INTO t VALUES (%s)", (self._row,))
        except psycopg.Error as error:
            self._error = error

    def must_end(self) -> None:
        self.join(30)
        assert not self.is_alive(), "the commit still waits, and a write quorum is there"
        assert self._error is None, self._error


def _state(cluster: Cluster) -> str:
    return " ".join(each["state"] for each in cluster.status()["instances"])
