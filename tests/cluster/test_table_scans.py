"""PostgreSQL's tables are read ahead only in real scans (native/preload/table_scans.c)."""

import platform
from statistics import median

import pytest

from tests.cluster.fast_path import counter, needs_fast_path
from tests.harness.real_cluster import Cluster

_ROWS = 300_000
_SUM = "SELECT sum(id), sum(length(body)) FROM t WHERE id BETWEEN %s AND %s"


@needs_fast_path
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_a_short_range_fetches_only_its_own_blocks(tmp_path):
    cluster = Cluster(tmp_path)

    def blocks_served():
        return sum(counter(cluster, node.id, "pages_read") for node in cluster.spec().of_role("storage")) / 2

    try:
        cluster.up("--local-cache", "off", "--readers", "0", "--set", "autovacuum=off")
        with cluster.connect() as session:
            session.execute(
                f"CREATE TABLE t AS SELECT id, repeat('x', 100) body FROM generate_series(1, {_ROWS}) id"
            )
            session.execute("ALTER TABLE t ADD PRIMARY KEY (id)")
            session.execute("VACUUM FREEZE ANALYZE t")
        cluster.down()
        cluster.up()
        with cluster.connect() as session:
            fetched = []
            for first in range(_ROWS - 15_000, 0, -15_000):
                before = blocks_served()
                found = session.execute(_SUM, (first, first + 149)).fetchone()
                assert found == (sum(range(first, first + 150)), 150 * 100)
                fetched.append(blocks_served() - before)
            # A range has three or four blocks of the table, and one or two of the index. Some coincide with other reads.
            assert 3 <= median(fetched) <= 8, fetched
            assert session.execute(_SUM, (1, _ROWS)).fetchone() == (sum(range(_ROWS + 1)), _ROWS * 100)
    finally:
        cluster.down()
