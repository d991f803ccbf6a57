"""Commands and access tokens on machines that have joined, also while the first one is gone."""

import json
import shutil
from contextlib import contextmanager

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import grow

pytestmark = [needs_root, pytest.mark.long]


def test_commands_tokens_and_the_audit_log_outlive_the_first_machine(tmp_path) -> None:
    with hosts(4, tmp_path) as (a, b, c, desk):
        password = grow([a, b, c])
        poll_until(
            lambda: len((c.status().get("metadata") or {}).get("members", ())) == 3, "three control planes"
        )
        c.must("sql", "CREATE TABLE t AS SELECT 'kept' AS word")
        with _audit_log_is_kept(a, b, c, desk):
            a.kill()
        poll_until(lambda: c.status().get("writer") in ("db2", "db3"), "another writer")
        poll_until(lambda: c.run("sql", "SELECT 1").returncode == 0, "the end of its recovery")

        assert "kept" in c.must("sql", "SELECT word FROM t")
        poll_until(lambda: "m1 is unreachable" in b.must("status"), "the warning")
        _check_the_audit_log_names_the_address_of_the_caller(a, b, c)
        assert c.must("faults", "kill", "api@m2") == "api@m2 killed\n"
        c.must("faults", "restart", "m2")
        assert "/#code=" in c.must("console", "--print")
        c.must("clusters", "bill")
        _check_all_machines_stop_and_start_with_new_credentials_and_one_leaves(a, b, c, password)


@contextmanager
def _audit_log_is_kept(a, b, c, desk):
    """A user works with an access token from another host, before and after the block."""
    made = json.loads(a.must("tokens", "create", "jane", "--role", "operator", "--json"))
    jane = {"SIXFOLD_TOKEN": made["token"], "SIXFOLD_CONTROL": f"{b.address},{c.address}"}
    wrong = jane | {"SIXFOLD_TOKEN": f"wrong.{made['token'].partition('.')[2]}"}

    desk.must("snapshots", "create", "janes", env=jane)
    assert "jane has the role operator" in desk.run("machines", "invite", env=jane).stderr
    assert "does not belong to this deployment" in desk.run("clusters", "delete", "janes", env=wrong).stderr
    assert (
        "token is invalid"
        in desk.run(
            "machines", "join", a.address, "--az", "az1", env={"SIXFOLD_TOKEN": wrong["SIXFOLD_TOKEN"]}
        ).stderr
    )
    desk.must("snapshots", "create", "last", env=jane)  # a change also stores the refusals that wait
    before = json.loads(a.must("security", "audit", "--json"))
    yield
    poll_until(lambda: desk.run("clusters", env=jane).returncode == 0, "another leader")
    after = json.loads(b.must("security", "audit", "--json"))
    assert after[: len(before)] == before
    assert [(each["who"], each["what"].split()[0], each["result"]) for each in before[-6:]] == [
        ("jane", "Clusters/MakeSnapshotAt", "done"),
        ("jane", "Machines/MakeJoinToken", "refused"),
        ("", "Control/GetClusters", "refused"),  # `clusters delete` checks the name first
        ("", "Clusters/Describe", "refused"),
        ("", "Machines/Join", "refused"),
        ("jane", "Clusters/MakeSnapshotAt", "done"),
    ]


def _check_the_audit_log_names_the_address_of_the_caller(a, b, c) -> None:
    c.must("snapshots", "create", "monday")
    token = c.must("tokens", "create", "joe", "--json")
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
    assert {line["address"] for line in lines if line["who"] == "joe"} == {a.address}


def _check_all_machines_stop_and_start_with_new_credentials_and_one_leaves(a, b, c, password) -> None:
    a.must("up", "--detach")
    b.must("down", "--all")
    poll_until(lambda: not any(each.pids() for each in (a, b, c)), "all machines to stop")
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
    poll_until(lambda: not c.pids(), "the end of the fork server, which follows that of its agent", 20)
    assert "was removed" in c.run("up").stderr
    with connect([c, b], "new") as session:
        assert session.execute("SELECT word FROM t").fetchall() == [("kept",)]
