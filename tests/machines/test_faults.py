"""A stale endpoint on a machine, where a relay listens at the cluster endpoint."""

import psycopg
import pytest

from tests.harness.hosts import SQL_PORT, connect, hosts, needs_root, poll_until
from tests.harness.joining import create_deployment

pytestmark = [needs_root, pytest.mark.long]


def test_connections_to_a_stale_relay_stay_on_a_reader() -> None:
    with hosts(1) as (host,):
        password = create_deployment(host, "--readers", "1")
        url = f"postgresql://sixfold@{host.address}:{SQL_PORT}/main"
        host.must("faults", "stale-endpoint", "5m")
        host.must("failover")
        poll_until(lambda: all(it["state"] == "ok" for it in host.status()["instances"]), "the reader")
        with psycopg.connect(url, password=password, autocommit=True) as stale:
            assert "misled 1 connection." in host.must("faults", "clear", "--require-effect")
            poll_until(lambda: host.run("sql", "CREATE TABLE t ()").returncode == 0, "the writer")
            connect([host], password).close()
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                stale.execute("CREATE TABLE u ()")
