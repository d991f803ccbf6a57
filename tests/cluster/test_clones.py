"""Clones, backtrack, snapshots and time travel, with real PostgreSQL."""

import os
import subprocess
import time
from datetime import datetime
from signal import SIGKILL
from subprocess import PIPE

import psycopg
import pytest

from clients.deployment.control_client import ControlClient
from control_plane.config import instance_of
from operations.times import parse_time_us
from proto.control_pb2 import AddInstanceRequest, BacktrackRequest
from sixfold.temporary.commands import SIXFOLD
from tests.harness.real_cluster import Cluster
from volume.errors import InvalidRequest


@pytest.fixture
def cluster(reused: Cluster) -> Cluster:
    return reused


def _ids(dsn: str) -> list[int]:
    with psycopg.connect(dsn, autocommit=True) as connection:
        return [int(id) for (id,) in connection.execute("SELECT id FROM t ORDER BY id")]


def _change(dsn: str, statement: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(statement)


def _now() -> str:
    """A time that no later commit can land on."""
    text = datetime.now().astimezone().isoformat()
    time.sleep(0.01)
    return text


def _dsn(cluster: Cluster, name: str) -> str:
    host, _, port = cluster.spec().endpoint_of(name).partition(":")
    return f"host={host} port={port} user=sixfold dbname=main connect_timeout=5"


def test_a_clone_and_its_source_are_independent(cluster: Cluster) -> None:
    _change(cluster.dsn, "CREATE TABLE t (id int)")
    _change(cluster.dsn, "INSERT INTO t VALUES (1)")
    _change(cluster.dsn, "SELECT pg_create_physical_replication_slot('of_the_source')")
    before = _now()
    _change(cluster.dsn, "INSERT INTO t VALUES (2)")

    assert "psql" in cluster.must("clone", "dev")
    cluster.must("clone", "older", "--at", before)

    _change(_dsn(cluster, "dev"), "INSERT INTO t VALUES (3)")
    _change(cluster.dsn, "INSERT INTO t VALUES (4)")
    assert _ids(cluster.dsn) == [1, 2, 4]
    assert _ids(_dsn(cluster, "dev")) == [1, 2, 3]
    assert _ids(_dsn(cluster, "older")) == [1]
    slots = cluster.must("sql", "--cluster", "dev", "SELECT slot_name FROM pg_replication_slots")
    assert "(0 rows)" in slots

    assert _ids(cluster.dsn.replace(f"port={cluster.port}", f"port={cluster.port + 1}")) == [1, 2, 4]
    host = cluster.spec().endpoint_of("dev").partition(":")[0]
    assert f"{host}:{cluster.port + 1}" in cluster.must("endpoints", "--cluster", "dev")
    readers = _dsn(cluster, "dev").replace(f"port={cluster.port}", f"port={cluster.port + 1}")
    cluster.until(lambda: _reads(readers, [1, 2, 3]))

    listed = cluster.must("clusters")
    assert "dev-db1" in listed
    assert "older-db1" in listed
    cluster.must("clusters", "delete", "dev")
    assert "dev" not in cluster.must("clusters")
    assert _ids(cluster.dsn) == [1, 2, 4]


def test_a_backtrack_can_be_undone_and_readers_follow(cluster: Cluster) -> None:
    _change(cluster.dsn, "CREATE TABLE t AS SELECT generate_series(1, 3) AS id")
    full = _now()
    _change(cluster.dsn, "DELETE FROM t")
    empty = _now()
    cluster.must("instances", "add")

    assert "Would backtrack" in cluster.must("backtrack", full, "--dry-run")
    assert _ids(cluster.dsn) == []
    cluster.must("backtrack", full)
    assert _ids(cluster.dsn) == [1, 2, 3]
    _change(cluster.dsn, "INSERT INTO t VALUES (4)")
    reader = cluster.dsn.replace("127.0.0.1 ", "127.0.0.12 ")
    cluster.until(lambda: _reads(reader, [1, 2, 3, 4]))

    cluster.must("backtrack", empty)
    assert _ids(cluster.dsn) == []
    cluster.until(lambda: _reads(reader, []))
    cluster.must("instances", "remove", "db2")


def _reads(dsn: str, expected: list[int]) -> bool:
    try:
        return _ids(dsn) == expected
    except psycopg.OperationalError:
        return False  # it begins on a new view just now


def test_a_snapshot_and_a_point_in_time_query_return_old_rows(cluster: Cluster) -> None:
    _change(cluster.dsn, "CREATE TABLE t AS SELECT 1 AS id")
    cluster.must("snapshots", "create", "sunday")
    before = _now()
    _change(cluster.dsn, "UPDATE t SET id = 2")

    assert " 1\n" in cluster.must("sql", "--at", before, "SELECT id FROM t")
    refused = cluster.run("sql", "--at", before, "DELETE FROM t")
    assert refused.returncode == 1
    assert "read-only" in refused.stderr
    cluster.must("restore", "sunday", "again")
    assert "retains 2 hours" in cluster.must("clusters", "set", "--retention", "2 hours")
    assert _ids(_dsn(cluster, "again")) == [1]
    assert _ids(cluster.dsn) == [2]
    assert "name=sunday" in cluster.must("security", "audit", "--json")


@pytest.mark.long
def test_the_clone_of_sql_at_is_deleted_after_its_command_is_killed(cluster: Cluster) -> None:
    def clones() -> list:
        return [each for each in client.describe() if "-at-" in each.name]

    words = [*SIXFOLD, "sql", "--dir", str(cluster.folder.path), "--at", _now()]
    with ControlClient(cluster.folder.load().control.address) as client:
        with subprocess.Popen(words, stdin=PIPE, stdout=PIPE, start_new_session=True) as command:
            command.stdin.write(b"SELECT 1;\n")
            command.stdin.flush()
            assert command.stdout.readline()
            assert len(clones()) == 1
            os.killpg(command.pid, SIGKILL)
        cluster.until(lambda: not clones())


def test_a_time_outside_the_retention_window_is_refused_in_one_line(cluster: Cluster) -> None:
    for when in ("tomorrow", "2 days ago"):
        result = cluster.run("backtrack", when)
        assert result.returncode == 1
        assert len(result.stderr.splitlines()) == 1
    with (
        ControlClient(cluster.spec().control.address) as control,
        pytest.raises(InvalidRequest, match="in the future"),
    ):
        control.change(BacktrackRequest(time_us=int(1e6 * time.time()) + 60_000_000))


def test_a_backtrack_fences_an_old_writer_that_the_control_plane_cannot_reach(cluster: Cluster) -> None:
    _change(cluster.dsn, "CREATE TABLE t AS SELECT generate_series(1, 3) AS id")
    full = _now()
    _change(cluster.dsn, "DELETE FROM t")
    old_writer = instance_of(cluster.spec().process("db1"))
    first_pid = cluster.pids()["db1"]
    with ControlClient(cluster.spec().control.address) as control, cluster.connect() as left_behind:
        control.change(_registration(old_writer, "127.0.0.11:1"))
        control.change(BacktrackRequest(time_us=parse_time_us(full)))
        cluster.must("instances", "add")
        assert _ids(cluster.dsn) == [1, 2, 3]
        with pytest.raises(psycopg.OperationalError):
            left_behind.execute("SELECT count(*) FROM t")
        second_pid = _until_restarted(cluster, first_pid)
        control.change(_registration(old_writer, old_writer.address))
    _until_restarted(cluster, second_pid)
    cluster.until(cluster.answers)
    _change(cluster.dsn, "INSERT INTO t VALUES (4)")
    cluster.until(lambda: _reads(cluster.dsn.replace("127.0.0.1 ", "127.0.0.11 "), [1, 2, 3, 4]))


def _until_restarted(cluster: Cluster, pid: int) -> int:
    """The agent restarts db1 a moment after its address has changed. Return its new process id."""
    cluster.until(lambda: cluster.pids().get("db1", pid) != pid)
    return cluster.pids()["db1"]


def _registration(instance, address):
    return AddInstanceRequest(
        instance=instance.id, az=instance.az, address=address, sql=instance.sql, tier=instance.tier
    )
