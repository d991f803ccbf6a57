"""`sixfold backups` with real processes and a third-party S3 server."""

import asyncio
import json
import urllib.request
from pathlib import Path

import pytest

from backup.restore_plan import plan_restore
from backup.store import BackupStore
from runtime.objects.access import access_from_environment
from runtime.objects.opening import open_objects
from tests.harness.real_cluster import Cluster
from tests.harness.s3 import BUCKET, KEY_ID, SECRET, TOKEN, s3_server

pytestmark = pytest.mark.long


async def _archived_lsn(url: str) -> int:
    archive = BackupStore(open_objects(access_from_environment(url)))
    return (await plan_restore(archive, await archive.index())).mark.lsn


def _write(cluster: Cluster) -> None:
    with cluster.connect() as connection:
        connection.execute(
            "CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t SELECT generate_series(1, 1000)"
        )


def test_a_backup_survives_store_errors_and_a_kill_and_leaks_no_key(one_copy: Cluster, monkeypatch) -> None:
    cluster, url = one_copy, f"{BUCKET}/{one_copy.port}"
    with s3_server() as s3:
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)
        s3.empty_pages, s3.delay_s = True, 0.05
        shown = [
            cluster.must("backups", "enable", url, "--wait", "--control", cluster.spec().control.address)
        ]
        assert "restorable from" in shown[0]

        s3.refuses = 403
        _write(cluster)
        cluster.until(lambda: "403" in cluster.status()["backup"]["held_by"])
        shown += [
            cluster.must("status"),
            cluster.must("status", "--json"),
            cluster.run("backups", "enable", url).stderr,
        ]
        assert all("403" in each for each in shown[1:])
        with urllib.request.urlopen(f"http://{cluster.spec().control.metrics}/metrics") as answer:
            shown.append(answer.read().decode())
        assert 'sixfold_backup_held{cluster="main"} 1' in shown[-1]
        assert 'sixfold_backup_enabled{cluster="main"} 1' in shown[-1]

        cluster.kill("control")  # so that `up` starts it, without the keys in its environment
        s3.refuses, s3.loses_answers = 0, True
        with monkeypatch.context() as without_keys:
            for name in s3.environment:
                without_keys.delenv(name)
            cluster.up()
        shown.append(cluster.must("backups", "show", "--wait"))
        s3.loses_answers, s3.delay_s = False, 0
        for pid in cluster.pids().values():
            shown.append(Path(f"/proc/{pid}/cmdline").read_text())

        _write(cluster)
        vdl = cluster.status()["vdl"]
        cluster.down()
        assert asyncio.run(_archived_lsn(url)) >= vdl
    files = {path: path.read_bytes() for path in cluster.folder.path.rglob("*") if path.is_file()}
    for secret in (KEY_ID, SECRET, TOKEN):
        assert secret not in "".join(shown)
        assert [path.name for path, data in files.items() if secret.encode() in data] == ["object-keys.json"]


def _restored_rows(cluster: Cluster, backup: str) -> int:
    cluster.must("backups", "show", "--wait")
    cluster.must("restore", "--from", backup, "copy")
    with cluster.writer_of("copy")() as copy:
        (rows,) = copy.execute("SELECT count(*) FROM t").fetchone()
    cluster.must("clusters", "delete", "copy")
    return rows


def test_wait_includes_the_last_commit_or_fails_and_needs_no_write_quorum(
    cluster: Cluster, tmp_path: Path
) -> None:
    nodes = [f"s{number}" for number in range(1, 7)]
    cluster.must("backups", "enable", backup := str(tmp_path / "backup"), "--wait")
    cluster.pause("control")  # so that it uploads nothing
    _write(cluster)
    for node in nodes:
        cluster.kill(node)
    cluster.resume("control")
    cluster.until(lambda: (status := cluster.status())["vdl"] > status["backup"]["lsn"])

    failed = cluster.run("backups", "show", "--wait", timeout_s=180)
    assert failed.returncode == 1 and "segments of pg0" in failed.stderr.splitlines()[-1]

    for node in nodes:
        cluster.start(node)
    assert _restored_rows(cluster, backup) == 1000

    cluster.until(cluster.answers)
    cluster.must("backups", "show", "--wait")
    _write(cluster)
    assert _restored_rows(cluster, backup) == 2000

    cluster.must("backups", "show", "--wait")
    for node in ("s1", "s3", "s5"):
        cluster.kill(node)
    assert json.loads(cluster.must("backups", "show", "--wait", "--json"))["restorable"]


def test_each_cluster_needs_its_own_backup_location(one_copy: Cluster, tmp_path: Path) -> None:
    cluster = one_copy
    assert "No backup is configured" in cluster.must("status")
    cluster.must("backups", "enable", "./first")
    cluster.must("clone", "dev")
    for place, words in (
        ("./first", "another cluster"),
        ("first/dev", "inside the backup"),
        (".sixfold/x", "outside"),
        ("status", "neither a URL"),
    ):
        assert words in cluster.run("backups", "enable", place, "--cluster", "dev").stderr
    found = json.loads(
        cluster.must(
            "backups", "enable", "./second", "--cluster", "dev", "--rate", "20MB/s", "--wait", "--json"
        )
    )
    cluster.must("clusters", "delete", "dev")
    assert asyncio.run(_archived_lsn(str(tmp_path / "second"))) >= found["lsn"]
    cluster.must("backtrack", "1 second ago")
    _write(cluster)
    assert json.loads(cluster.must("backups", "show", "--wait", "--json"))["gaps"] == 0
    assert "was not deleted" in cluster.must("backups", "disable")
    assert cluster.status()["backup"] is None
