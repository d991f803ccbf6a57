"""PostgreSQL gets the sizes of its files from the kernel's cache (native/preload/file_sizes.c)."""

import os
import signal
from pathlib import Path

from tests.cluster.fast_path import needs_fast_path
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until


@needs_fast_path
def test_a_query_on_buffered_rows_does_not_ask_the_instance_for_sizes(reused: Cluster) -> None:
    cluster = reused
    pids = cluster.pids()
    instance, count = pids["db1"], "SELECT count(*) FROM grown WHERE id > {}"
    with cluster.connect() as session:
        session.execute("CREATE TABLE grown (id int, body text) WITH (autovacuum_enabled = off)")
        assert session.execute(count.format(0)).fetchone() == (0,)
        # Each write that extends the file invalidates the kernel's attributes of it.
        session.execute("INSERT INTO grown SELECT g, repeat('x', 400) FROM generate_series(1, 1000) AS g")
        os.kill(*cluster.agent_pids(), signal.SIGSTOP)  # or it would resume the instance
        os.kill(instance, signal.SIGSTOP)
        try:
            wait_until(lambda: "(stopped)" in Path(f"/proc/{instance}/status").read_text())
            assert session.execute(count.format(1)).fetchone() == (999,)
        finally:
            os.kill(*cluster.agent_pids(), signal.SIGCONT)
            os.kill(instance, signal.SIGCONT)
