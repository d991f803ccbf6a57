"""A table that is larger than all caches is read from storage on the fast path, also while a node is frozen."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.engine import EngineName
from tests.cluster.fast_path import counter, needs_fast_path
from tests.harness.large_table import LargeTable
from tests.harness.real_cluster import Cluster

pytestmark = [pytest.mark.long, needs_fast_path]

_ROWS = 100_000
"""About 100 MB, of which an instance keeps at most 64 MiB in memory."""


@pytest.mark.parametrize("engine", [EngineName.POSTGRES, EngineName.MYSQL])
def test_rows_from_storage_are_current(tmp_path, engine):
    cluster, table = Cluster(tmp_path, engine=engine), LargeTable(_ROWS)
    options = ["--copies=3", "--set", cluster.dialect.LEAST_MEMORY, "--local-cache", "8MB"]
    if engine is EngineName.MYSQL:
        options += ["--set", "innodb_flush_method=O_DIRECT"]
    else:
        options += ["--master-key-file", str(tmp_path / "master.key")]

    def remote_reads():
        return counter(cluster, "db1", "fast_path_remote_reads")

    with cluster:
        cluster.up(*options)
        with cluster.connect() as connection:
            table.set_up(connection)
        cluster.down()  # so that the kernel has no page of the table
        cluster.up(*options)
        with ThreadPoolExecutor(1) as pool:
            rewriting = pool.submit(table.until_cut_off, cluster.connect, random.Random(1))
            try:
                cluster.until(lambda: rewriting.done() or remote_reads() > 100)
                cluster.pause("s1")
                wanted = table.commits + 50
                cluster.until(lambda: rewriting.done() or table.commits > wanted)
                cluster.resume("s1")
                assert not rewriting.done(), rewriting.result()
            finally:
                cluster.kill_at_once([cluster.pids()["db1"]])
            rewriting.result()
        cluster.until(cluster.answers)
        with cluster.connect() as connection:
            assert not table.wrong_rows(connection)
        assert not cluster.damage()
