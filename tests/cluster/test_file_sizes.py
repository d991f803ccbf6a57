"""PostgreSQL gets the sizes of its files from the kernel's cache (db_instance/file_sizes.h)."""

import os
import signal

from tests.cluster.fast_path import needs_fast_path
from tests.harness.real_cluster import Cluster


@needs_fast_path
def test_a_query_on_buffered_rows_does_not_ask_the_instance_for_sizes(cluster: Cluster) -> None:
    instance, count = cluster.pids()["db1"], "SELECT count(*) FROM grown WHERE id > {}"
    with cluster.connect() as session:
        session.execute("CREATE TABLE grown (id int, body text) WITH (autovacuum_enabled = off)")
        assert session.execute(count.format(0)).fetchone() == (0,)
        session.execute("INSERT INTO grown SELECT g, repeat('x', 400) FROM generate_series(1, 1000) AS g")
        session.execute("CHECKPOINT")  # a write invalidates the kernel's attributes of the file
        os.kill(instance, signal.SIGSTOP)
        try:
            assert session.execute(count.format(1)).fetchone() == (999,)
        finally:
            os.kill(instance, signal.SIGCONT)
