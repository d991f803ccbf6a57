"""A real cluster auto-pauses, and a client resumes it. test_auto_pause_combined.py has the long tests."""

import json

from sixfold.testing.drivers import rows
from sixfold.testing.temporary import temporary_cluster
from tests.capacity.auto_pause import SOON, until_paused


def test_an_idle_session_lives_through_a_pause_that_only_a_statement_ends():
    with temporary_cluster(*SOON) as cluster, cluster.connect() as session:
        session.execute("CREATE TABLE t AS SELECT 7 AS n")
        session.execute("SET work_mem = '7MB'")
        until_paused(cluster)
        paused = cluster.status()["capacity"]
        assert json.loads(cluster.run("clusters", "--json"))[0]["paused"]
        assert "paused since" in cluster.run("status")
        assert cluster.status()["capacity"] == paused
        assert rows(session, "SELECT n, current_setting('work_mem') FROM t") == [(7, "7MB")]
        assert cluster.status()["capacity"]["woken_s"] > paused["paused_s"]
