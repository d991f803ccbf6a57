"""The final snapshot of a cluster has every commit that a client was told of."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from cluster.engine import EngineName
from runtime.network.addresses import host_and_port
from tests.harness.dialects import DIALECTS, ERRORS

pytestmark = pytest.mark.long


@pytest.mark.parametrize("engine", list(EngineName))
def test_no_commit_follows_the_final_snapshot(cluster, rds, engine):
    name, final, restored = (f"{each}-{engine}" for each in ("busy", "busy-final", "busy-restored"))
    acknowledged = []

    def connect(name):
        return DIALECTS[engine].connect(*host_and_port(cluster.spec().endpoint_of(name)), 10)

    def insert(session):
        with suppress(*ERRORS):
            while True:
                session.execute(f"INSERT INTO t VALUES ({len(acknowledged)})")
                acknowledged.append(len(acknowledged))

    cluster.must("clusters", "create", name, "--engine", engine)
    with ThreadPoolExecutor(1) as pool, connect(name) as session:
        session.execute("CREATE TABLE t (n int PRIMARY KEY)")
        inserting = pool.submit(insert, session)
        cluster.until(lambda: acknowledged)
        rds.delete_db_cluster(
            DBClusterIdentifier=name, DeleteDBInstances=True, FinalDBSnapshotIdentifier=final
        )
        inserting.result()

    cluster.must("restore", final, restored)
    with connect(restored) as session:
        assert session.execute("SELECT max(n) FROM t").fetchone()[0] >= acknowledged[-1]
    cluster.must("clusters", "delete", restored)
    cluster.must("snapshots", "delete", final)
