"""Three machines without readers survive the loss of the writer's machine, and have no reader afterwards."""

from contextlib import suppress

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import grow

pytestmark = [needs_root, pytest.mark.long]


@pytest.mark.timeout(600)
def test_a_new_instance_replaces_the_writer_of_a_lost_machine():
    def instances():
        return machines[0].status().get("instances", [])

    def rows():
        with suppress(psycopg.OperationalError), connect(machines, password) as session:
            return session.execute("SELECT count(*) FROM t").fetchone()

    with hosts(3) as machines:
        password = grow(machines, join_options=["--no-reader"])
        poll_until(lambda: len(machines[0].status()["metadata"]["members"]) == 3, "three control planes")
        machines[0].must("sql", "CREATE TABLE t (n int)")
        for count in 1, 2:
            (writer,) = instances()
            lost = next(each for each in machines if writer["sql_address"].startswith(f"{each.address}:"))
            lost.must("sql", "INSERT INTO t VALUES (1)")
            lost.pause()
            lost.kill()
            assert poll_until(rows, "a new writer") == (count,)
            lost.must("up", "--detach")
            poll_until(lambda: len(instances()) == 1, "the removal of the old writer")
            assert instances()[0]["id"] != writer["id"]
