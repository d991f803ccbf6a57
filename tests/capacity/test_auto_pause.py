"""A real cluster auto-pauses, and a client resumes it. test_auto_pause_combined.py has the long tests."""

import json

import pytest

from tests.capacity.auto_pause import SOON, until_paused
from tests.harness.real_cluster import Cluster


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        cluster.up(*SOON)
        yield cluster
    finally:
        cluster.down()


def test_an_idle_session_lives_through_a_pause_that_only_a_statement_ends(cluster):
    with cluster.connect() as session:
        session.execute("CREATE TABLE t AS SELECT 7 AS n")
        session.execute("SET work_mem = '7MB'")
        until_paused(cluster)
        paused = cluster.status()["capacity"]
        assert json.loads(cluster.must("clusters", "--json"))[0]["paused"]
        assert "paused since" in cluster.must("status")
        assert cluster.status()["capacity"] == paused
        assert session.execute("SELECT n, current_setting('work_mem') FROM t").fetchall() == [(7, "7MB")]
        assert cluster.status()["capacity"]["woken_s"] > paused["paused_s"]
