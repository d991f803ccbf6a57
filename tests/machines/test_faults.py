"""The faults of one cluster on machines, where a relay listens at the cluster endpoint."""

import time
from contextlib import ExitStack

import psycopg
import pytest

from cluster.engine import EngineName
from tests.harness.hosts import SQL_PORT, connect, hosts, needs_root
from tests.harness.joining import create_deployment
from tests.harness.waiting import wait_until
from tests.machines.three_machines import ThreeMachines

pytestmark = [needs_root, pytest.mark.long]


def test_connections_to_a_stale_relay_stay_on_a_reader() -> None:
    with hosts(1) as (host,):
        password = create_deployment(host, "--readers", "1")
        url = f"postgresql://sixfold@{host.address}:{SQL_PORT}/main"
        host.must("faults", "stale-endpoint", "5m")
        host.must("failover")
        wait_until(lambda: all(it["state"] == "ok" for it in host.status()["instances"]), "the reader")
        with psycopg.connect(url, password=password, autocommit=True) as stale:
            assert "misled 1 connection." in host.must("faults", "clear", "--require-effect")
            wait_until(lambda: host.run("sql", "CREATE TABLE t ()").returncode == 0, "the writer")
            connect([host], password).close()
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                stale.execute("CREATE TABLE u ()")


def test_the_drills_work_on_three_encrypted_machines() -> None:
    with ExitStack() as undoing:
        (cluster := ThreeMachines(undoing, EngineName.POSTGRES, (), True)).start()
        first, reader = cluster.hosts[0], min(set(cluster.instances) - {cluster.writer()})
        first.must("sql", "CREATE TABLE t AS SELECT 1 AS n")
        with cluster.connect() as writing, cluster.connect(reader, reads=True) as reading:
            wait_until(lambda: reading.execute("SELECT to_regclass('t')").fetchone()[0], "the table")
            first.must("faults", "lag", "4m")
            first.must("faults", "slow-storage", "300ms")
            began_s = time.monotonic()
            writing.execute("UPDATE t SET n = 2")
            assert time.monotonic() - began_s > 0.29
            writing.execute("UPDATE t SET n = 3")
            assert reading.execute("TABLE t").fetchall() == [(1,)]
            first.must("faults", "clear", "--require-effect")
            wait_until(lambda: reading.execute("TABLE t").fetchall() == [(3,)], "the reader")
        old = cluster.writer()
        first.must("faults", "kill", "writer", "--wait")
        assert cluster.writer() != old
