"""A command acts on the cluster that it was given, and asks before it deletes something else."""

import json
import os
import subprocess

import pytest

from sixfold.temporary.commands import SIXFOLD
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = Cluster(tmp_path_factory.mktemp("targets"))
    try:
        made.up("--copies", "1", "--readers", "0")
        made.must("clone", "dev")
        yield made
    finally:
        made.down()


def test_sql_refuses_an_instance_of_another_cluster(cluster):
    refused = cluster.run("sql", "--cluster", "dev", "--instance", "db1", "SELECT 1")
    assert "no instance is named 'db1' in dev" in refused.stderr


@pytest.mark.parametrize(
    "line",
    [
        "sql --cluster dev --reader",
        "failover --cluster dev",
        "instances remove dev-db1",
        "backups set --keep-daily 1 --cluster dev",
        "backups show --cluster dev",
        "status --cluster dev",
    ],
)
def test_advice_names_the_cluster(cluster, line):
    done = cluster.run(*line.split())
    assert " --cluster dev`" in done.stdout + done.stderr


def test_a_terminal_is_asked_before_scheduled_snapshots_expire(cluster, tmp_path):
    def on_terminal(answer: bytes, *words: str) -> int:
        keyboard, terminal = os.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as screen:
            keys.write(answer)
            command = [*SIXFOLD, "backups", "set", *words, "--dir", str(cluster.folder.path)]
            return subprocess.run(command, stdin=screen, stdout=screen, timeout=60).returncode

    def daily() -> int:
        return json.loads(cluster.must("backups", "--json"))["snapshot_schedule"]["daily"]

    cluster.must("backups", "enable", str(tmp_path), "--keep-daily", "7")
    assert (on_terminal(b"n\n", "--keep-daily", "1"), daily()) == (1, 7)
    assert (on_terminal(b"", "--keep-daily", "8"), daily()) == (0, 8)
    assert (on_terminal(b"y\n", "--keep-daily", "1"), daily()) == (0, 1)
