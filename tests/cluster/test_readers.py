"""Readers: they answer soon, follow the writer, refuse to write, and take over."""

import psycopg
import pytest

from tests.harness.real_cluster import Cluster


@pytest.fixture
def cluster(reused: Cluster) -> Cluster:
    return reused


def _ask(cluster: Cluster, id: str, statement: str) -> list[tuple[object, ...]]:
    host, _, port = cluster.spec().process(id).sql.partition(":")
    with psycopg.connect(
        host=host, port=int(port), user="sixfold", dbname="main", autocommit=True
    ) as connection:
        return connection.execute(statement).fetchall()


def _serves(cluster: Cluster, id: str, role: str) -> bool:
    found = {each["id"]: (each.get("role"), each["state"]) for each in cluster.status()["instances"]}
    return found.get(id) == (role, "ok")


def _reader_endpoint_has_reader(cluster: Cluster) -> bool:
    with cluster.connect(f"127.0.0.1:{cluster.port + 1}") as connection:
        return connection.execute("SELECT pg_is_in_recovery()").fetchall() == [(True,)]


def test_a_reader_follows_takes_over_and_is_behind_the_reader_endpoint(cluster: Cluster) -> None:
    with cluster.connect() as writer:
        writer.execute("CREATE TABLE t AS SELECT generate_series(1, 1000) AS id")
        cluster.must("instances", "add", "--az", "az2")
        assert _ask(cluster, "db2", "SELECT count(*) FROM t") == [(1000,)]
        writer.execute("INSERT INTO t VALUES (0)")
        cluster.until(lambda: _ask(cluster, "db2", "SELECT min(id) FROM t") == [(0,)])
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        _ask(cluster, "db2", "DELETE FROM t")
    cluster.until(lambda: _reader_endpoint_has_reader(cluster))

    cluster.kill("az1")

    cluster.until(lambda: _serves(cluster, "db2", "writer"))
    with cluster.connect() as writer:
        assert writer.execute("SELECT count(*) FROM t").fetchall() == [(1001,)]
        writer.execute("INSERT INTO t VALUES (-1)")
        cluster.start("az1")
        cluster.until(lambda: _serves(cluster, "db1", "reader"))
        assert _ask(cluster, "db1", "SELECT count(*) FROM t") == [(1002,)]

    cluster.until(lambda: _reader_endpoint_has_reader(cluster))


def test_an_operator_chooses_the_writer(cluster: Cluster) -> None:
    earlier = cluster.must("clusters", "events").splitlines()
    cluster.must("instances", "add", "--tier", "0")
    cluster.must("instances", "add")
    cluster.must("failover", "--to", "db3")
    assert cluster.status()["writer"] == "db3"
    cluster.until(lambda: _serves(cluster, "db1", "reader") and _serves(cluster, "db2", "reader"))
    cluster.must("failover")
    assert cluster.status()["writer"] == "db2"
    reasons = cluster.must("clusters", "events").splitlines()
    assert len(reasons) == len(earlier) + 2
    assert "an operator asked for it" in reasons[-1]
    cluster.must("instances", "remove", "db3")
    assert {each["id"] for each in cluster.status()["instances"]} == {"db1", "db2"}
