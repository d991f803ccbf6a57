"""Remote clients at the gateways of two machines."""

import psycopg
import pytest

from cluster.routing.ports import GATEWAY_PORT
from tests.harness.hosts import SQL_PORT, hosts, needs_root
from tests.harness.joining import grow
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, needs_root]


def test_remote_sessions_need_tls_and_the_password_and_outlive_a_failover(tmp_path):
    with hosts(2, tmp_path / "logs") as (a, b):
        password = grow([a, b], "--base-port", str(SQL_PORT))
        usual = {"port": SQL_PORT + GATEWAY_PORT, "user": "sixfold", "dbname": "main", "password": password}

        def enter(host, **more):
            return psycopg.connect(**usual | more, host=host.address, autocommit=True)

        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            enter(a, password="wrong")
        with pytest.raises(psycopg.OperationalError, match="no encryption"):
            enter(a, sslmode="disable")
        checks = {"sslmode": "verify-full", "sslrootcert": str(a.folder / "tls/authority.crt")}
        with enter(a, **checks, channel_binding="require") as one, enter(b, **checks) as other:
            for session in (one, other):
                session.execute("SET app.tenant = 7")
            wait_until(lambda: a.run("failover").returncode == 0, "a failover", 120)
            state = "SELECT current_setting('app.tenant'), inet_client_addr() << '127.0.0.0/8'"
            assert [each.execute(state).fetchone() for each in (one, other)] == [("7", False)] * 2
