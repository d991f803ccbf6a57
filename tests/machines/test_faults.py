"""A stale cluster endpoint where a relay listens there, as on several machines."""

import psycopg
import pytest

from tests.harness.waiting import wait_until
from tests.machines.hosts import SQL_PORT, connect, hosts, needs_root
from tests.machines.joining import create_deployment

pytestmark = [needs_root, pytest.mark.long]


def test_connections_to_a_stale_relay_stay_on_a_reader() -> None:
    with hosts(1) as (host,):
        password = create_deployment(host, "--readers", "1")
        url = f"postgresql://sixfold@{host.address}:{SQL_PORT}/main"
        host.must("faults", "stale-endpoint", "5m")
        host.must("failover")
        wait_until(lambda: all(it["state"] == "ok" for it in host.status()["instances"]), "the reader")
        with psycopg.connect(url, password=password, autocommit=True) as stale:
            host.must("faults", "clear")
            wait_until(lambda: host.run("sql", "CREATE TABLE t ()").returncode == 0, "the writer")
            connect([host], password).close()
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                stale.execute("CREATE TABLE u ()")
