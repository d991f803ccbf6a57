"""An instance keeps its process when its role changes, so it must free what the previous role has used."""

from pathlib import Path

import pytest

from tests.harness.real_cluster import Cluster
from tests.harness.waiting import becomes_true
from volume.limits import MIB

pytestmark = pytest.mark.long

_SLACK_BYTES = 32 * MIB
"""Half of one role's page cache."""


def _memory_bytes(pid: int) -> int:
    return 1024 * int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])


def _fill_the_writers_caches(cluster: Cluster) -> None:
    cluster.until(cluster.answers)
    with cluster.connect() as connection:
        connection.execute("UPDATE t SET n = n + 1 WHERE id % 200 = 0")


def test_failovers_do_not_grow_an_instance(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        cluster.up("--copies=1", "--readers", "1", "--set", "shared_buffers=16MB")
        with cluster.connect() as connection:
            connection.execute(
                "CREATE TABLE t AS SELECT id, 0 AS n, repeat('x', 84) FROM generate_series(1, 600000) AS id"
            )
        _fill_the_writers_caches(cluster)
        pid = cluster.pids()["db1"]
        limit_bytes = _memory_bytes(pid) + _SLACK_BYTES

        for failovers in range(1, 5):
            cluster.must("failover")
            _fill_the_writers_caches(cluster)
            if failovers % 2 == 0:  # db1 is the writer again
                shrinks = becomes_true(lambda: _memory_bytes(pid) < limit_bytes, 40.0)
                assert shrinks, f"{_memory_bytes(pid)} bytes after {failovers} failovers"
        assert cluster.pids()["db1"] == pid
