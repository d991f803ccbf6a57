"""Commands on a machine that has joined, also while the first one is gone."""

import pytest

from tests.machines.growing import grow
from tests.machines.hosts import connect, hosts, needs_root, until

pytestmark = [needs_root, pytest.mark.long, pytest.mark.timeout(900)]


def test_commands_work_without_the_first_machine() -> None:
    with hosts(3) as (a, b, c):
        password = grow([a, b, c])
        until(lambda: len(c.status().get("metadata", {}).get("members", [])) == 3, "three control planes")
        c.must("sql", "CREATE TABLE t AS SELECT 'kept' AS word")
        a.kill()
        until(lambda: c.status().get("writer") in ("db2", "db3"), "another writer")

        assert "kept" in c.must("sql", "SELECT word FROM t")
        until(lambda: "m1 does not answer" in b.must("status"), "the warning")
        c.must("snapshot", "monday")
        assert c.must("kill", "api@m2") == "api@m2 killed\n"
        c.must("start", "m2")
        assert "/#code=" in c.must("console", "--print")
        c.must("bill")

        a.must("up", "--detach")
        b.must("down", "--all")
        until(lambda: not any(each.pids() for each in (a, b, c)), "all machines to stop")
        assert "still waits for" in c.must("join", a.address, "--az", "az3", "--detach")
        b.must("up", "--detach")
        a.must("up", "--detach")

        assert "last machine of az3" in c.run("leave").stderr
        assert "m3 has left" in c.must("leave", "--stand-ins")
        assert not c.pids() and "has left" in c.run("up").stderr
        with connect([c, b], password) as session:
            assert session.execute("SELECT word FROM t").fetchall() == [("kept",)]
