"""A cluster on two machines pauses, and a client of either one wakes it."""

import psycopg
import pytest

from tests.harness.hosts import SQL_PORT, hosts, needs_root
from tests.harness.joining import grow
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, needs_root]


def test_it_pauses_only_when_no_machine_has_a_busy_client(tmp_path):
    with hosts(2, tmp_path / "logs") as (a, b):
        usual = {"port": SQL_PORT, "user": "sixfold", "dbname": "main", "autocommit": True}
        usual["password"] = grow([a, b], "--base-port", str(SQL_PORT))

        def is_paused():
            status = a.status()
            return status["paused"] and not any(
                it["pid"] for it in status["processes"] if it["role"] == "instance"
            )

        b.must("clusters", "set", "--min-acu", "0", "--pause-after", "2s")
        wait_until(is_paused, "the first pause")
        with psycopg.connect(**usual, host=b.address) as session:
            session.execute("SET work_mem = '7MB'")
            session.execute("SELECT pg_sleep(5)")  # longer than --pause-after, and no pause may end it
            wait_until(is_paused, "the second pause")
            assert "paused since" in b.must("up", "--detach")
            assert session.execute("SHOW work_mem").fetchone() == ("7MB",)
        wait_until(is_paused, "the third pause")
        assert "42" in a.must("sql", "SELECT 42")
        assert "gateway is disabled" in a.must("clusters", "set", "--min-acu", "0.5")
        with psycopg.connect(**usual, host=a.address) as session:
            assert session.execute("SELECT 1").fetchone() == (1,)
