"""The data directory and the backups that commit 03c5d28 stored open whole, as tests/stored/README.md describes."""

import configparser
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

import boto3
import pytest

from tests.harness.own_network import own_network_or_skip
from tests.harness.postgres_database import Database
from tests.harness.real_cluster import Cluster
from tests.harness.sample_writer import STORED
from tests.harness.stored import sample_of, unpack

_COMMIT: Final = "03c5d28"

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can run as the user who owns the stored files"),
    pytest.mark.timeout(900),  # the first test may have to write the sample
]


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("format2")
    unpack(sample_of(_COMMIT).archive, folder)
    yield folder
    shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="module")
def stored(unpacked: Path) -> Iterator[Cluster]:
    with own_network_or_skip(), ExitStack() as stack:
        cluster = Cluster(unpacked)
        (unpacked / "cluster").rename(cluster.folder.path)
        stack.callback(cluster.down)
        cluster.must("up", "--detach")
        cluster.port = 5440
        yield cluster


def _ask(cluster: Cluster, name: str, script: str) -> str:
    return Database(cluster.spec().endpoint_of(name).partition(":")[0], cluster.port).psql(script)


def test_main_has_its_data_and_its_reader_follows(stored: Cluster) -> None:
    check, expected = (STORED / "check.sql").read_text(), sample_of(_COMMIT).main
    assert _ask(stored, "main", check) == expected
    with stored.connect() as writer:
        writer.execute("CREATE DATABASE written_later")
    query = "SELECT 1 FROM pg_database WHERE datname = 'written_later' AND pg_is_in_recovery()"
    with stored.instances_of()["db2"]() as reader:
        stored.until(lambda: reader.execute(query).rowcount == 1)


def test_the_clone_has_its_own_tables(stored: Cluster) -> None:
    assert " 42\n" in stored.must("sql", "--cluster", "dev", "SELECT answer FROM only_dev")
    assert _ask(stored, "dev", "SELECT to_regclass('big') IS NULL") == "t\n"


def test_the_mysql_cluster_has_its_data(stored: Cluster) -> None:
    assert "\n3.35\n" in stored.must("sql", "--cluster", "shop", "SELECT sum(total) FROM orders")


def test_the_snapshot_can_be_restored(stored: Cluster) -> None:
    stored.must("restore", "monday", "again")
    assert _ask(stored, "again", "SELECT count(*), sum(price) FROM item") == "20000|250012500.00\n"


def test_the_past_can_be_read(stored: Cluster) -> None:
    printed = stored.must("sql", "--at", sample_of(_COMMIT).past, "SELECT sum(price) FROM item")
    assert " 250012500.00\n" in printed


def test_the_clone_keeps_its_deletion_protection_and_its_tag(stored: Cluster) -> None:
    refused = stored.run("clusters", "delete", "dev")
    assert refused.returncode != 0 and "protect" in refused.stderr
    keys = configparser.ConfigParser()
    keys.read(stored.folder.path / "api" / "credentials")
    address = stored.spec().process("api").address
    rds = boto3.client("rds", "us-west-2", endpoint_url=f"http://{address}", **keys["default"])
    (dev,) = rds.describe_db_clusters(DBClusterIdentifier="dev")["DBClusters"]
    assert dev["TagList"] == [{"Key": "team", "Value": "billing"}]


def test_the_backup_can_be_restored(stored: Cluster, unpacked: Path) -> None:
    stored.must("restore", "--from", str(unpacked / "backup"), "restored")
    assert _ask(stored, "restored", "SELECT sum(price) FROM item") == "250013500.00\n"


def test_the_encrypted_backup_can_be_restored(unpacked: Path, tmp_path: Path) -> None:
    rescued = Cluster(tmp_path)
    backup = ("--from", str(unpacked / "encrypted-backup"), "--master-key-file", str(unpacked / "master.key"))
    try:
        rescued.must("restore", *backup, "--base-port", str(rescued.port), "rescued")
        assert " under the mat\n" in rescued.must("sql", "SELECT place FROM secret")
    finally:
        rescued.down()
