"""No folder of an encrypted cluster has the text of a table, and the same search finds it in a plain cluster."""

import json
import os
import secrets
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from bench.harness.page_cache import data_directories, table_files
from cluster.engine import EngineName
from runtime.encryption.encrypted_disk import HEAD_BYTES
from tests.harness.plaintext import MARK, places_with_mark
from tests.harness.real_cluster import Cluster

ROWS = 2**13
PLACES = {"storage", "cache", "unnamed", "tmp", "backup"}


def _fill(connection) -> None:
    connection.execute("CREATE TABLE secret (id int PRIMARY KEY, note varchar(500))")
    connection.execute("INSERT INTO secret VALUES (0, %s)", [MARK + secrets.token_hex(200)])
    for step in range(ROWS.bit_length() - 1):
        connection.execute(f"INSERT INTO secret SELECT id + {2**step}, note FROM secret")


def _count(connect) -> int:
    with closing(connect()) as connection:
        return connection.execute("SELECT count(*) FROM secret WHERE note LIKE %s", [f"{MARK}%"]).fetchone()[
            0
        ]


def _write_back(cluster: Cluster) -> None:
    """A MySQL reader never syncs, so its rows would stay in memory instead of reaching its overlay."""
    for connect in cluster.instances_of().values():
        with closing(connect()) as connection:
            connection.execute("FLUSH LOCAL TABLES secret FOR EXPORT")
    for data in data_directories(cluster.folder.path):
        for path in table_files(data):
            with path.open("rb") as file:
                os.fsync(file)


def _spill(cluster: Cluster, connection) -> None:
    """Leave temporary files open, with rows in them."""
    if cluster.engine is EngineName.MYSQL:
        connection.execute("SET sort_buffer_size = 32768")
        connection.execute("CREATE TEMPORARY TABLE sorted SELECT * FROM secret ORDER BY note, -id")
        assert int(connection.execute("SHOW STATUS LIKE 'Sort_merge_passes'").fetchone()[1]) > 0
        assert connection.execute("SELECT count(*) FROM sorted").fetchone()[0] == ROWS
        return
    connection.execute("SET work_mem = '64kB'; SET temp_buffers = '800kB'")
    connection.execute("CREATE TEMPORARY TABLE copied AS SELECT * FROM secret")
    connection.execute("BEGIN; DECLARE sorted CURSOR FOR SELECT * FROM copied ORDER BY note, -id")
    assert connection.execute("FETCH 1 FROM sorted").fetchone()[0] == ROWS - 1
    assert connection.execute("SELECT sum(size) FROM pg_ls_tmpdir()").fetchone()[0] > 0


@pytest.fixture
def clusters(tmp_path: Path, engine: EngineName) -> Iterator[tuple[Cluster, Cluster]]:
    """The second one is for a restore."""
    made = []
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
        made.append(Cluster(tmp_path / name, engine=engine))
    yield made[0], made[1]
    for each in made:
        each.run("down")


@pytest.mark.parametrize(
    ("engine", "encrypted"),
    [
        pytest.param(EngineName.POSTGRES, True, id="postgres-encrypted"),
        pytest.param(EngineName.POSTGRES, False, id="postgres-plain", marks=pytest.mark.long),
        pytest.param(EngineName.MYSQL, True, id="mysql-encrypted", marks=pytest.mark.long),
        pytest.param(EngineName.MYSQL, False, id="mysql-plain", marks=pytest.mark.long),
    ],
)
def test_text_of_a_table_is_only_in_plain_directories(tmp_path, clusters, engine, encrypted) -> None:
    (cluster, restored), backup = clusters, str(tmp_path / "backup")
    key = ["--master-key-file", str(tmp_path / "master.key")] if encrypted else []
    cluster.up("--copies=1", "--readers=1", *key)
    assert cluster.status()["encrypted"] is encrypted
    cluster.must("backups", "enable", backup)
    with closing(cluster.connect()) as connection:
        _fill(connection)
        assert not cluster.unequal_readers()
        if engine is EngineName.MYSQL:
            _write_back(cluster)
        _spill(cluster, connection)
        cluster.must("clone", "copy")
        assert _count(cluster.writer_of("copy")) == ROWS
        cluster.must("backups", "show", "--wait")
        found = places_with_mark(tmp_path, cluster)
        cluster.must("clusters", "delete", "copy")
        cluster.kill_everything()
    found |= places_with_mark(tmp_path)

    cluster.must("up", "--detach")
    assert _count(cluster.connect) == ROWS
    cluster.must("down")
    cluster.must("up", "--detach")  # after a clean stop the rows come from storage, and go to the local cache
    assert _count(cluster.connect) == ROWS
    cluster.must("down")

    restored.must("restore", "--from", backup, "--copies=1", "--base-port", str(restored.port), "main", *key)
    assert _count(restored.connect) == ROWS
    assert restored.status()["encrypted"] is encrypted
    found |= places_with_mark(tmp_path, restored)
    assert found == (set() if encrypted else PLACES)


def _refused(cluster: Cluster, *words: str) -> str:
    done = cluster.run(*words)
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stderr


def _files(folder: Path) -> dict[Path, bytes]:
    return {
        path: path.read_bytes()
        for path in folder.glob("s?/**/*")
        if path.is_file() and "log" not in path.parts
    }


@pytest.mark.long
@pytest.mark.parametrize("engine", [EngineName.POSTGRES])
def test_only_the_new_key_opens_a_deployment_and_its_backup_after_a_rotation(tmp_path, clusters) -> None:
    (cluster, other), backup = clusters, str(tmp_path / "backup")
    old, new = (["--master-key-file", str(tmp_path / "old.key")], ["--master-key-command", "cat ../new.key"])
    (tmp_path / "new.key").write_text(secrets.token_hex(32))
    cluster.must("up", "--detach", "--base-port", str(cluster.port), *old)
    with closing(cluster.connect()) as connection:
        _fill(connection)
    cluster.must("backups", "enable", backup, "--wait")

    before = cluster.status()["master_key"]
    assert "needs the new key" in cluster.must("security", "rotate-key", *new)
    assert before != cluster.status()["master_key"] == cluster.status()["backup"]["master_key"]
    cluster.until(lambda: all(segment["delta_layers"] for segment in cluster.status()["segments"]))

    _check_a_start_with_a_wrong_or_missing_key_changes_nothing(cluster, tmp_path, old, new)
    _check_corrupt_layers_are_repaired(cluster, tmp_path)
    _check_the_backup_opens_only_with_the_new_key(cluster, other, backup, old, new)


def _check_a_start_with_a_wrong_or_missing_key_changes_nothing(cluster, tmp_path, old, new) -> None:
    cluster.must("down")
    stored, file = _files(cluster.folder.path), cluster.folder.encryption_file
    assert "wrong master key" in _refused(cluster, "up", "--detach", *old)
    file.rename(tmp_path / "kept.json")
    for options in ([], new):
        assert "encryption.json is missing" in _refused(cluster, "up", "--detach", *options)
    assert _files(cluster.folder.path) == stored
    (tmp_path / "kept.json").rename(file)
    cluster.must("up", "--detach")


def _check_corrupt_layers_are_repaired(cluster, tmp_path) -> None:
    for node, offset in (("s1", 20), ("s3", HEAD_BYTES + 5000)):
        layer = max(cluster.folder.data_dir(node).glob("segments/*/*.layer"), key=lambda p: p.stat().st_size)
        with layer.open("r+b") as damaged:
            os.pwrite(damaged.fileno(), bytes([os.pread(damaged.fileno(), 1, offset)[0] ^ 1]), offset)
    told = cluster.run("nodes", "scrub").stdout
    assert told.count("replaced by a peer's layers") == 2, told
    assert _count(cluster.connect) == ROWS
    assert not places_with_mark(tmp_path, cluster)


def _check_the_backup_opens_only_with_the_new_key(cluster, other, backup, old, new) -> None:
    assert "is encrypted: specify its master key" in _refused(other, "restore", "--from", backup, "main")
    assert "wrong master key" in _refused(other, "backups", "verify", backup, *old)
    follow = ("regions", "follow", f"postgresql://127.0.0.1:{cluster.port}", "--from", backup)
    assert "wrong master key" in _refused(other, *follow, *old)
    assert not other.folder.path.exists()
    other.must(*follow, "--base-port", str(other.port), *new)
    assert other.status()["encrypted"]
    other.must("down")
    cluster.must("down")
    assert json.loads(other.must("backups", "verify", backup, "--json", *new))["restored_s"]
