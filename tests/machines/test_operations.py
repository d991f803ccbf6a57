"""Stored operations on three machines with TLS, etcd and encryption."""

import json
import os
import signal
from contextlib import ExitStack

import pytest

from cluster.engine import EngineName
from tests.harness.hosts import needs_root, poll_until
from tests.machines.three_machines import ThreeMachines

pytestmark = [needs_root, pytest.mark.long]

_WAITS = "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'go') LOOP PERFORM pg_sleep(0.2); END LOOP; END $$"


@pytest.fixture(scope="module")
def three():
    with ExitStack() as undoing:
        machines = ThreeMachines(undoing, EngineName.POSTGRES, encrypted=True)
        machines.start()
        yield machines


def _listed(host):
    return {each["kind"]: each for each in json.loads(host.must("operations", "--json"))}


def _elect_another(three, leader) -> None:
    stopped = set()

    def has_changed() -> bool:
        if (status := three.status()) is None:
            return False
        if three.leader() is not leader:
            return True
        name = f"control@{status['metadata']['leader']}"
        if (pid := next(it["pid"] for it in status["processes"] if it["id"] == name)) and pid not in stopped:
            stopped.add(pid)
            os.kill(pid, signal.SIGTERM)
        return False

    poll_until(has_changed, "another leader", 90)


def test_a_worker_reports_to_the_next_leader(three) -> None:
    leader = three.leader()
    host = next(each for each in three.hosts if each is not leader)
    (script := host.home / "waits.sql").write_text(_WAITS)
    host.must("clone", "masked", "--prepare", str(script), "--no-wait")
    poll_until(
        lambda: _listed(host)["clone"]["step"] == "preparing", lambda: f"the script: {_listed(host)}", 90
    )
    staging = _listed(host)["temporary-clone"]["cluster"]
    _elect_another(three, leader)
    # The staging clone may be gone before it answers.
    host.run("sql", "--cluster", staging, "CREATE ROLE go")
    assert json.loads(host.must("operations", "follow", "masked", "--json"))["attempt"] == 1
    assert "temporary-clone" not in _listed(host) and three.bugs() == []


def test_an_operator_runs_a_script_only_with_the_password_of_the_database(three) -> None:
    host = three.hosts[0]
    token = json.loads(host.must("tokens", "create", "jane", "--role", "operator", "--json"))["token"]
    (script := host.home / "mask.sql").write_text("CREATE TABLE prepared ()")
    words = ("clone", "janes", "--prepare", str(script), "--control", host.address)
    assert (
        "the script has failed"
        in host.run(*words, env={"SIXFOLD_TOKEN": token, "PGPASSWORD": "wrong"}).stderr
    )
    host.must(*words, env={"SIXFOLD_TOKEN": token, "PGPASSWORD": three.password})
    printed = host.must("operations", "follow", "janes", "--json", *words[-2:], env={"SIXFOLD_TOKEN": token})
    assert json.loads(printed)["runs_in"] == "command"
