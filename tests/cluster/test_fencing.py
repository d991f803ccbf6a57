"""A frozen writer answers no client after its lease has expired, or after another instance was promoted."""

import psycopg
import pytest

from tests.harness.real_cluster import Cluster


@pytest.fixture
def cluster(reused: Cluster) -> Cluster:
    return reused


def test_a_frozen_writer_serves_no_stale_read_and_commits_nothing(cluster: Cluster) -> None:
    assert cluster.run("instances", "add", "--az", "az2").returncode == 0
    with cluster.connect() as setup:
        setup.execute("CREATE TABLE t (id int PRIMARY KEY)")
    reading, writing = cluster.connect(), psycopg.connect(cluster.dsn)
    reading.execute("SELECT count(*) FROM t")
    writing.execute("INSERT INTO t VALUES (1)")
    cluster.pause("db1")
    try:
        cluster.until(lambda: _inserts(cluster, 2))
        with pytest.raises(psycopg.OperationalError):
            reading.execute("SELECT count(*) FROM t")
        with pytest.raises(psycopg.OperationalError):
            writing.commit()
    finally:
        cluster.resume("db1")
    cluster.until(lambda: "reader" in _roles(cluster))
    with cluster.connect() as again:
        assert again.execute("SELECT id FROM t").fetchall() == [(2,)]


def _inserts(cluster: Cluster, row: int) -> bool:
    try:
        with cluster.connect() as connection:
            connection.execute("INSERT INTO t VALUES (%s) ON CONFLICT DO NOTHING", (row,))
    except psycopg.Error:
        return False
    return True


def _roles(cluster: Cluster) -> list[str]:
    return [each.get("role", "") for each in cluster.status()["instances"]]
