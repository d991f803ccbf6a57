"""A cluster that an earlier release has stored opens whole: each line of tests/stored/README.md."""

import json
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

import psycopg
import pytest

from tests.harness.own_network import OTHER_ADDRESS, own_network_or_skip
from tests.harness.postgres_database import Database
from tests.harness.real_cluster import Cluster
from tests.harness.stored import unpack

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can run as the user who owns the stored files"),
    pytest.mark.timeout(400),
]

_STORED: Final = Path(__file__).parents[1] / "stored"


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with own_network_or_skip(), ExitStack() as stack:
        cluster = Cluster(tmp_path_factory.mktemp("stored"))
        unpack(_STORED / "018d316.tar.xz", cluster.folder.path.parent)
        (cluster.folder.path.parent / "stored").rename(cluster.folder.path)
        stack.callback(shutil.rmtree, cluster.folder.path, ignore_errors=True)
        _keep_all_history(cluster)
        _open_reader_to_other_machines(cluster)
        stack.callback(cluster.down)
        cluster.up()
        yield cluster


# These two change the files in their stored formats, so that `up` is the first to read them with today's code.


def _keep_all_history(cluster: Cluster) -> None:
    with closing(sqlite3.connect(cluster.folder.path / "control" / "metadata.db")) as metadata, metadata:
        metadata.execute("UPDATE volume SET window_s = ?", (1000 * 365 * 24 * 3600,))


def _open_reader_to_other_machines(cluster: Cluster) -> None:
    spec = json.loads(cluster.folder.spec_file.read_text())
    reader = next(each for each in spec["processes"] if each["id"] == "db2")
    reader["options"] = ["--sql", f"{OTHER_ADDRESS}:{cluster.port}"]
    cluster.folder.spec_file.write_text(json.dumps(spec))


def _ask(cluster: Cluster, name: str, script: str) -> str:
    return Database(cluster.spec().endpoint_of(name).partition(":")[0], cluster.port).psql(script)


def test_main_has_its_data_and_its_setting(stored: Cluster) -> None:
    assert _ask(stored, "main", (_STORED / "check.sql").read_text()) == (_STORED / "main.txt").read_text()


def test_the_snapshot_can_be_restored(stored: Cluster) -> None:
    stored.must("restore", "monday", "again")
    assert _ask(stored, "again", "SELECT count(*), sum(price) FROM item") == "20000|250012500.00\n"


def test_the_past_can_be_read(stored: Cluster) -> None:
    assert " 250012500.00\n" in stored.must(
        "sql", "--at", "2026-12-23 07:14:57 UTC", "SELECT sum(price) FROM item"
    )


def test_the_clone_has_its_own_tables(stored: Cluster) -> None:
    assert " 42\n" in stored.must("sql", "--cluster", "dev", "SELECT answer FROM only_dev")
    assert _ask(stored, "dev", "SELECT to_regclass('big') IS NULL") == "t\n"


def test_a_role_logs_in_from_another_address_with_its_password(stored: Cluster) -> None:
    app = Database(OTHER_ADDRESS, stored.port, user="app").conninfo
    with psycopg.connect(app, password="swordfish") as connection:
        assert connection.execute("SELECT count(*) FROM item").fetchone() == (20_000,)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(app, password="herring")
