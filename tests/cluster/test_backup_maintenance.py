"""Snapshots in a backup outlive their cluster, and `backup verify` finds each kind of damaged object."""

import json
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from cluster.errors import CommandFailed
from sixfold.temporary.commands import SIXFOLD
from sixfold.temporary.folders import reserved_ports, temporary_folder
from sixfold.testing import temporary_cluster
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long

_until = partial(wait_until, interval_s=2.0)  # each poll starts a process


def _backup(*words: str, status: int = 0) -> str:
    done = subprocess.run([*SIXFOLD, "backups", *words], capture_output=True, text=True, timeout=300)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_backup_commands_work_without_the_cluster(tmp_path: Path) -> None:
    url = str(tmp_path / "backup")
    with temporary_cluster("--copies=1") as cluster, cluster.connect() as session:
        session.execute("CREATE TABLE t AS SELECT 'early' AS word")
        cluster.run("snapshots", "create", "first")
        assert (
            json.loads(cluster.run("backups", "enable", url, "--keep", "2 days", "--wait", "--json"))[
                "keep_s"
            ]
            == 172_800
        )
        session.execute("UPDATE t SET word = 'late'")
        cluster.run("backups", "show", "--wait")
        _until(lambda: json.loads(cluster.run("backups", "snapshots", "--json"))["snapshots"], "the snapshot")
    assert "first" in _backup("snapshots", url)
    assert "answered a query" in _backup("verify", url)
    with reserved_ports() as port, temporary_folder() as commands:
        commands.run("restore", "--from", url, "--copies=1", "--base-port", str(port), "first", "main")
        assert "early" in commands.run("sql", stdin="TABLE t;")
        _until(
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


def _status(commands, *options) -> dict:
    return json.loads(commands.run("backups", "set" if options else "show", *options, "--json"))


def test_schedules_and_the_takeover_of_an_encrypted_backup(tmp_path: Path) -> None:
    url, key = str(tmp_path / "backup"), ("--master-key-file", str(tmp_path / "key"))
    with temporary_cluster("--copies=1", *key) as old, reserved_ports() as port, temporary_folder() as new:
        old.run("sql", stdin="CREATE TABLE t AS SELECT 'early' AS word;")
        old.run(
            "backups",
            "enable",
            url,
            "--keep-daily",
            "7",
            "--keep-monthly",
            "12",
            "--verify-every",
            "7 days",
            "--wait",
        )
        _until(lambda: _status(old)["snapshot_schedule"]["last_s"], "the first scheduled snapshot")
        _until(lambda: _status(old)["verify_schedule"]["last_s"], "the first verification")
        shown = old.run("backups", "set", "--keep-weekly", "4", "--snapshot-at", "1:30")
        assert (
            "1 scheduled snapshot   keeps 7 daily, 4 weekly, 12 monthly" in shown and "problem" not in shown
        )
        assert _status(old)["snapshot_schedule"]["next_s"] % 86_400 == 5400

        with old.connect() as session, _writing(session), pytest.raises(CommandFailed, match="still writing"):
            new.run(
                "restore", "--from", url, "--copies=1", f"--base-port={port}", "--take-over", *key, "main"
            )
        old.run("backups", "disable")
        new.run("sql", stdin="INSERT INTO t VALUES ('successor');")
        new.run("backups", "enable", url, "--take-over", "--verify-every", "1 day", "--wait")
        with pytest.raises(CommandFailed, match="another cluster"):
            old.run("backups", "enable", url)
        old.run("down")

        _until(lambda: _status(new)["verify_schedule"]["last_s"], "the successor's verification")
        assert _status(new)["verify_schedule"]["problems"] == 0 and _status(new)["gaps"] == 1
        (snapshot,) = json.loads(new.run("backups", "snapshots", "--json"))["snapshots"]
        result = new.run("restore", "--from", url, snapshot["name"], "before")
        assert "off until you configure them again: scheduled snapshots" in result
        new.run("restore", "--from", url, "after")
        words = {name: new.run("sql", stdin="TABLE t;", cluster=name) for name in ("before", "after")}
        assert (
            "early" in words["before"]
            and "successor" not in words["before"]
            and "successor" in words["after"]
        )

        shutil.rmtree(Path(url, "bases", "0"))
        new.run("backups", "set", "--verify-every", "1 day")
        _until(lambda: "The last verification found" in new.run("status"), "the damage")
        assert _status(new, "--verify-every", "off")["verify_schedule"] is None


@contextmanager
def _writing(session):
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.5):
            session.execute("INSERT INTO t VALUES ('former')")

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()
