"""Commands on a machine that has joined, also while the first one is gone."""

import json
import shutil
from contextlib import contextmanager

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root
from tests.harness.joining import grow
from tests.harness.waiting import wait_until

pytestmark = [needs_root, pytest.mark.long]


@contextmanager
def _without_the_first_machine():
    """Three hosts with a table, and their password. The first host is killed, and another one has the writer."""
    with hosts(3) as (a, b, c):
        password = grow([a, b, c])
        wait_until(
            lambda: len(c.status().get("metadata", {}).get("members", [])) == 3, "three control planes"
        )
        c.must("sql", "CREATE TABLE t AS SELECT 'kept' AS word")
        a.kill()
        wait_until(lambda: c.status().get("writer") in ("db2", "db3"), "another writer")
        wait_until(lambda: c.run("sql", "SELECT 1").returncode == 0, "the end of its recovery")
        yield a, b, c, password


@pytest.fixture(scope="module")
def degraded():
    with _without_the_first_machine() as (a, b, c, _):
        yield a, b, c


def test_sql_and_status_work_without_the_first_machine(degraded) -> None:
    _, b, c = degraded
    assert "kept" in c.must("sql", "SELECT word FROM t")
    wait_until(lambda: "m1 is unreachable" in b.must("status"), "the warning")


def test_the_audit_log_names_the_address_of_the_caller(degraded) -> None:
    a, b, c = degraded
    c.must("snapshots", "create", "monday")
    token = c.must("tokens", "create", "jane", "--json")
    for each in (b, c):  # one of them stands by
        a.run(
            "snapshots",
            "create",
            "no",
            "--control",
            f"{each.address}:5450",
            env={"SIXFOLD_TOKEN": json.loads(token)["token"]},
        )
    lines = json.loads(c.must("security", "audit", "--json"))
    assert {line["address"] for line in lines if line["who"] == "jane"} == {a.address}


def test_a_process_of_another_machine_is_killed_and_started(degraded) -> None:
    *_, c = degraded
    assert c.must("faults", "kill", "api@m2") == "api@m2 killed\n"
    c.must("faults", "restart", "m2")


def test_the_console_and_the_bill_work_without_the_first_machine(degraded) -> None:
    *_, c = degraded
    assert "/#code=" in c.must("console", "--print")
    c.must("clusters", "bill")


def test_all_machines_stop_and_start_with_new_credentials_and_one_leaves() -> None:
    with _without_the_first_machine() as (a, b, c, password):
        a.must("up", "--detach")
        b.must("down", "--all")
        wait_until(lambda: not any(each.pids() for each in (a, b, c)), "all machines to stop")
        keys = (c.folder / "api/credentials").read_text()
        (c.folder / "password").write_text("new\n")
        (c.folder / "api/credentials").unlink()
        alone = c.must("machines", "join", a.address, "--az", "az3", "--detach")
        assert "still waiting for" in alone and "Sixfold is running" not in alone
        assert (c.folder / "api/credentials").read_text() != keys
        for other in (b, a):
            for file in ("password", "api/credentials"):
                shutil.copy(c.folder / file, other.folder / file)
            other.must("up", "--detach")
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            connect([a, b, c], password)

        assert "last machine of az3" in c.run("machines", "remove").stderr
        left = c.must("machines", "remove", "--temporary-nodes")
        assert "Removed m3" in left and "sixfold security rotate-passwords" in left
        assert not c.pids() and "was removed" in c.run("up").stderr
        with connect([c, b], "new") as session:
            assert session.execute("SELECT word FROM t").fetchall() == [("kept",)]
