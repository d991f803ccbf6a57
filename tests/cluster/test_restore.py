"""`sixfold restore --from` with real processes."""

import json
import random
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from clients.deployment.cluster_status import status_of
from tests.cluster.restore_loop import TimedLedger, lose_everything, remove, restore
from tests.harness.real_cluster import Cluster
from tests.harness.s3 import BUCKET, SECRET, s3_server

pytestmark = pytest.mark.timeout(600)


def test_a_destroyed_cluster_comes_back_from_its_backup(cluster: Cluster, tmp_path: Path) -> None:
    ledger = TimedLedger(cluster)
    ledger.set_up()
    lose_everything(cluster, ledger, tmp_path / "backup", random.Random(1), load_s=0)
    assert cluster.status()["cluster"] == "again"


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup with 777 in its log, and a snapshot with 555."""
    source = Cluster(folder := tmp_path_factory.mktemp("source"))
    try:
        source.must("up", "--detach", "--base-port", str(source.port), "--copies=1", "--set", "work_mem=13MB")
        source.must("sql", "CREATE TABLE t AS SELECT 555 AS n")
        source.must("snapshots", "create", "monday")
        source.must("backups", "enable", str(folder / "backup"), "--wait")
        source.until(lambda: "snapshot monday" in source.must("restore", "--from", str(folder / "backup")))
        source.must("sql", "UPDATE t SET n = 777")
        source.must("backups", "show", "--wait")
    finally:
        remove(source)
    return folder / "backup"


@pytest.fixture
def backup(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "backup")


@pytest.fixture
def empty(tmp_path: Path) -> Iterator[Cluster]:
    yield (made := Cluster(tmp_path))
    made.down()


def _files(folder: Path) -> list[Path]:
    return sorted(each for each in folder.rglob("*") if each.is_file())


def _damage(file: Path) -> None:
    data = file.read_bytes()
    file.write_bytes(data[:-1] + bytes([data[-1] ^ 1]))


@pytest.mark.long
def test_restored_clusters_and_their_clones_outlive_a_crash_and_the_backup(
    empty: Cluster, backup: Path, tmp_path: Path
) -> None:
    restore(empty, backup)
    empty.must("clone", "copy")
    restored = json.loads(
        empty.must("restore", "--from", str(backup), "monday", "old", "--no-isolated", "--json")
    )
    assert (restored["cluster"], restored["disabled"], restored["isolated"]) == ("old", [], False)
    assert json.loads(empty.must("clusters", "show", "--json"))["isolated"]
    assert "already the name" in empty.run("restore", "--from", str(backup), "copy").stderr
    _kill_everything_while_a_restore_is_prepared(empty, backup)
    empty.up()
    empty.until(
        lambda: (
            {status_of(empty.folder, name).restore.state for name in ("main", "old", "next")} == {"complete"}
        )
    )
    empty.must("down")
    shutil.rmtree(backup)
    empty.up()
    assert "13MB" in empty.must("sql", "SHOW work_mem")
    for name, value in {"again": "777", "copy": "777", "old": "555", "next": "777"}.items():
        empty.until(lambda: value in empty.run("sql", "--cluster", name, "TABLE t").stdout)  # noqa: B023
    empty.must("nodes", "scrub")
    _check_a_lost_quorum_offers_the_restore_first(empty, tmp_path)


def _kill_everything_while_a_restore_is_prepared(empty: Cluster, backup: Path) -> None:
    empty.pause("az1")
    empty.pause("s3")
    with ThreadPoolExecutor() as pool:
        command = pool.submit(empty.run, "restore", "--from", str(backup), "next")
        empty.until(lambda: status_of(empty.folder, "next").restore.state == "preparing")
        assert empty.run("sql", "--cluster", "next", "SELECT 1").returncode == 1
        empty.kill_everything()
        assert command.result().returncode == 1


def _check_a_lost_quorum_offers_the_restore_first(cluster: Cluster, tmp_path: Path) -> None:
    cluster.must("backups", "enable", str(tmp_path / "second"), "--wait")
    cluster.kill("az1")
    cluster.kill("az2")
    assert "sixfold restore --from" in cluster.must("status")
    assert "sixfold restore --from" in cluster.run("nodes", "accept-loss", "pg0", stdin="no\n").stdout


@pytest.mark.long
def test_a_failed_restore_leaves_no_cluster_and_can_be_repeated(
    empty: Cluster, backup: Path, original: Path
) -> None:
    for piece in _files(backup / "log"):
        _damage(piece)
    failed = empty.run("restore", "--from", str(backup), "--base-port", str(empty.port), "first")
    assert "corrupt" in failed.stderr
    assert "has no cluster" in empty.run("up", "--detach").stderr
    restore(empty, original)
    assert "777" in empty.must("sql", "TABLE t")


@pytest.mark.long
def test_missing_layers_are_named_and_can_be_put_back(empty: Cluster, backup: Path) -> None:
    (backup / "layers").rename(backup / "away")
    failed = empty.run("restore", "--from", str(backup), "--copies=1", f"--base-port={empty.port}", "first")
    assert "is missing" in failed.stderr
    (backup / "away").rename(backup / "layers")
    empty.until(lambda: "777" in empty.run("sql", "TABLE t").stdout)


@pytest.mark.long
def test_an_incomplete_backup_is_refused_before_anything_starts(empty: Cluster, backup: Path) -> None:
    def refusal(url: Path, *words: str) -> str:
        return empty.run("restore", "--from", str(url), "--base-port", str(empty.port), *words, "new").stderr

    assert "there is no backup" in refusal(backup / "layers")
    assert "does not cover" in refusal(backup, "--at", "yesterday 10:00")
    assert "has no snapshot named" in refusal(backup, "friday")
    first, *later = _files(backup / "index")
    _damage(later[-1])
    assert "corrupt" in refusal(backup)
    for each in later:
        each.unlink()
    assert "not restorable yet" in refusal(backup)
    first.write_text("the file of another program")
    assert "not part of a Sixfold backup" in refusal(backup)
    assert not empty.folder.exists()


@pytest.mark.long
def test_bulk_data_comes_back_from_s3_and_the_keys_are_forgotten(
    one_copy: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, url, question = one_copy, f"{BUCKET}/restore", "SELECT sum(hashtext(v)) FROM t"
    cluster.must(
        "sql", "CREATE TABLE t AS SELECT md5(n::text) AS v FROM generate_series(1, 400000) n; CHECKPOINT"
    )
    answer = cluster.must("sql", question)
    with s3_server() as s3:
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)
        cluster.must("backups", "enable", url, "--wait")
        remove(cluster)
        s3.delay_s = 0.02
        print(cluster.must("restore", "--from", url, "--base-port", str(cluster.port), "again"))
        assert cluster.must("sql", question) == answer
        keys = list(cluster.folder.path.glob("s?/object-keys.json"))
        keys.append(cluster.folder.path / "control/restore/object-keys.json")
        cluster.until(lambda: not any(SECRET in each.read_text() for each in keys))
    assert cluster.status()["restore"]["state"] == "complete"
    assert SECRET not in "".join(cluster.logs().values())
