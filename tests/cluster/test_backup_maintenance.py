"""Snapshots in a backup outlive their cluster, and `backup verify` finds each kind of damaged object."""

import json
import subprocess
from pathlib import Path

import pytest

from sixfold.testing.commands import SIXFOLD
from sixfold.testing.temporary import reserved_ports, temporary_cluster, temporary_folder
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


def _backup(*words: str, status: int = 0) -> str:
    done = subprocess.run([*SIXFOLD, "backup", *words], capture_output=True, text=True, timeout=300)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_backup_commands_work_without_the_cluster(tmp_path: Path) -> None:
    url = str(tmp_path / "backup")
    with temporary_cluster() as cluster, cluster.connect() as session:
        session.execute("CREATE TABLE t AS SELECT 'early' AS word")
        cluster.run("snapshot", "first")
        assert (
            json.loads(cluster.run("backup", url, "--keep", "2 days", "--wait", "--json"))["keep_s"]
            == 172_800
        )
        session.execute("UPDATE t SET word = 'late'")
        cluster.run("backup", "--wait")
        wait_until(
            lambda: json.loads(cluster.run("backup", "snapshots", "--json"))["snapshots"], "the snapshot"
        )
    assert "first" in _backup("snapshots", url)
    assert "answered a query" in _backup("verify", url)
    with reserved_ports() as port, temporary_folder() as commands:
        commands.run("restore", "--from", url, "--base-port", str(port), "first", "main")
        assert "early" in commands.run("sql", stdin="TABLE t;")
        wait_until(
            lambda: json.loads(commands.run("status", "--json"))["restore"]["state"] == "complete", "all data"
        )
    assert "it has: first" in _backup("delete-snapshot", url, "second", status=1)
    _backup("delete-snapshot", url, "first")
    assert "contains no snapshots" in _backup("snapshots", url)
    assert json.loads(_backup("verify", url, "--no-restore", "--json"))["problems"] == []
    for folder in ("log", "layers", "bases"):
        for file in Path(url, folder).glob("*/*"):
            data = file.read_bytes()
            file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
        assert f"{folder}/" in _backup("verify", url, status=1)
