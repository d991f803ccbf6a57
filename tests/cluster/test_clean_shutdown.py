"""A clean shutdown waits for no replication client, is never killed while it makes progress, and reports a kill."""

import json
import os
import signal
import socket
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pymysql
import pytest

from cluster.engine import EngineName
from runtime.files.shutdown_files import ShutdownFiles
from tests.harness.engine_host import EngineHost
from tests.harness.engine_processes import mysqld
from tests.harness.real_cluster import Cluster
from tests.harness.real_regions import global_database
from tests.harness.slow_session import slow_session
from tests.harness.waiting import wait_until, wait_until_async

_UNLOGGED = "CREATE UNLOGGED TABLE carts AS SELECT generate_series(1, 1000)"
_SLOT = "SELECT FROM pg_create_logical_replication_slot('feed', 'test_decoding')"
_LOGICAL = "START_REPLICATION SLOT feed LOGICAL 0/0"
_SENDERS = "SELECT count(*) FROM pg_stat_replication WHERE application_name = '' AND state <> 'startup'"
_COM_BINLOG_DUMP = 18


def _stuck_client(port: int, command: str) -> socket.socket:
    """Send a replication command, and then neither read nor confirm anything."""
    link = socket.create_connection(("127.0.0.1", port))
    mode = "database" if command == _LOGICAL else "true"
    login = f"\0\3\0\0user\0sixfold\0database\0main\0replication\0{mode}\0\0"
    for kind, body in ((b"", login.encode()), (b"Q", f"{command}\0".encode())):
        link.sendall(kind + struct.pack("!I", len(body) + 4) + body)
    return link


@pytest.mark.parametrize("wal_bytes", [1, pytest.param(30_000_000, marks=pytest.mark.long)])
async def test_stuck_clients_and_a_stuck_archiver_leave_the_shutdown_clean(host_folder: Path, wal_bytes: int):
    """With much WAL, the clients' sockets are full."""
    async with EngineHost(host_folder) as host:
        await host.start(
            wal_level="logical", wal_sender_timeout="0", archive_mode="on", archive_command="sleep 1000"
        )
        await host.sql(_UNLOGGED)
        await host.sql(_SLOT)
        ((lsn,),) = await host.sql("SELECT pg_current_wal_flush_lsn()::text")
        with ExitStack() as stack:
            for command in (_LOGICAL, f"START_REPLICATION {lsn}", "BASE_BACKUP (CHECKPOINT 'fast')"):
                stack.enter_context(_stuck_client(host.port, command))

            async def are_connected() -> bool:
                return await host.sql(_SENDERS) == [(3,)]

            await wait_until_async(are_connected, interval_s=0.2)
            await host.sql(f"SELECT pg_logical_emit_message(true, '', repeat('x', {wal_bytes}))")
            await host.sql("SELECT pg_switch_wal()")
            await host.engine.stop(within_s=60)
            assert (await host.engine.ended).status == 0
        assert list((host.volume / "data/pg_wal/archive_status").glob("*.ready"))
        await host.start(wal_level="logical")
        assert await host.sql("SELECT count(*) FROM carts") == [(1000,)]
        changes = "pg_logical_slot_get_changes('feed', NULL, NULL) WHERE starts_with(data, 'message')"
        assert await host.sql(f"SELECT count(*) FROM {changes}") == [(1,)]


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("shutdown")) as made:
        made.up("--copies=1", "--readers=1", "--set=wal_level=logical")
        yield made


@pytest.fixture
def cluster(deployment: Cluster) -> Cluster:
    deployment.until(lambda: all(each["state"] == "ok" for each in deployment.status()["instances"]))
    with deployment.connect() as session:
        session.execute(f"DROP TABLE IF EXISTS carts; {_UNLOGGED}")
    return deployment


def _value(cluster: Cluster, query: str) -> object:
    with cluster.connect() as session:
        return session.execute(query).fetchone()[0]


_COMMANDS = ("failover", "clusters restart main", "clusters stop main", "down")


def _shut_down(cluster: Cluster, command: str) -> str:
    """Run the command, and start again. Return its warnings, which its output and the events must have once."""
    result = cluster.run(*command.split(), "--json")
    assert result.returncode == 0, result.stderr
    if command == "down":
        cluster.up()
    elif "stop" in command:
        cluster.must("clusters", "start", "main")
    cluster.until(lambda: all(each["state"] == "ok" for each in cluster.status()["instances"]))
    warnings = json.loads(result.stdout).get("warnings", [])
    events = json.loads(cluster.must("clusters", "events", "--json"))
    assert all(events.count(each) == 1 for each in events)
    for each in warnings:
        assert result.stderr.count(each) == 1
        assert any(each in event["message"] for event in events[-len(warnings) - 2 :]), events
    return "\n".join(warnings)


@pytest.mark.long
def test_a_cdc_consumer_is_disconnected_and_named(cluster: Cluster) -> None:
    with cluster.connect() as session:
        session.execute(_SLOT)
    for command in _COMMANDS:
        with _stuck_client(cluster.port, _LOGICAL):
            cluster.until(lambda: _value(cluster, _SENDERS) == 1)
            assert "'feed'" in _shut_down(cluster, command), command
        assert _value(cluster, "SELECT count(*) FROM carts") == 1000, command
    cluster.must("sql", "SELECT pg_drop_replication_slot('feed')")


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(line, marks=pytest.mark.long if line == "down" else pytest.mark.nightly)
        for line in _COMMANDS
    ],
)
def test_a_shutdown_that_makes_progress_outlasts_every_timeout(cluster: Cluster, command: str) -> None:
    writer = cluster.status()["writer"]
    pid, files = cluster.pids()[writer], ShutdownFiles(cluster.folder.data_dir(writer))
    with slow_session(cluster.connect, 62, writes=True), ThreadPoolExecutor() as pool:
        running = pool.submit(_shut_down, cluster, command)
        wait_until(files.state)
        cluster.until(lambda: "waiting for PostgreSQL's sessions" in str(cluster.status()["instances"]))
        if command == "down":
            os.kill(pid, signal.SIGTERM)  # as a second `down` does
        assert "crash" not in running.result()
    assert _value(cluster, "SELECT count(*) FROM carts") == 1000


@pytest.mark.long
def test_a_stalled_shutdown_is_killed_and_reported(cluster: Cluster) -> None:
    for command in _COMMANDS:
        with slow_session(cluster.connect, 1000, writes=False):
            assert "without progress, waiting for PostgreSQL's sessions" in _shut_down(cluster, command), (
                command
            )


@pytest.mark.nightly
def test_a_region_switchover_waits_for_a_slow_shutdown(tmp_path: Path) -> None:
    with global_database(tmp_path, 2) as (one, two):
        with slow_session(one.connect, 85, writes=True):
            two.must("regions", "switchover")
        one.until(lambda: one.follows(two))


@pytest.mark.long
def test_a_reader_says_that_it_waits_for_a_transaction(cluster: Cluster) -> None:
    with ThreadPoolExecutor() as pool, cluster.connect() as session:
        session.execute("CREATE TABLE items (id int)")
        session.execute("BEGIN;" + "SAVEPOINT s; INSERT INTO items VALUES (1);" * 200 + "CHECKPOINT")
        adding = pool.submit(cluster.run, "instances", "add")
        cluster.until(lambda: "savepoints" in str(cluster.status()["instances"]))
        session.execute("COMMIT; CHECKPOINT")
        assert adding.result().returncode == 0
    cluster.must("instances", "remove", "db3")


@pytest.mark.long
def test_mysql_waits_for_a_rollback_but_for_no_consumer_and_reports_a_kill(tmp_path: Path) -> None:
    rows = "INSERT INTO t WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n WHERE i < 400)"
    rows += " SELECT repeat('x', 100) FROM n, n AS m"
    with Cluster(tmp_path, engine=EngineName.MYSQL) as cluster:
        cluster.up("--copies=1")
        consumer = pymysql.connect(host="127.0.0.1", port=cluster.port, user="sixfold")
        consumer.query("SET @master_binlog_checksum = 'CRC32', @source_binlog_checksum = 'CRC32'")
        consumer._execute_command(_COM_BINLOG_DUMP, struct.pack("<IHI", 4, 0, 99))
        with consumer, cluster.connect() as session:
            for statement in ("CREATE TABLE t (a text)", rows, "BEGIN", rows):
                session.execute(statement)
            dumps = "SELECT count(*) FROM performance_schema.processlist WHERE command = 'Binlog Dump'"
            assert _value(cluster, dumps) == 1
            assert "crash" not in _shut_down(cluster, "down")
        assert (
            "Shutdown complete"
            in (cluster.folder.data_dir("db1") / "log/mysql.log")
            .read_text()
            .rpartition("Received SHUTDOWN")[2]
        )
        os.kill(*mysqld(cluster.pids()["db1"]), signal.SIGSTOP)
        assert "MySQL did not shut down cleanly" in _shut_down(cluster, "clusters stop main")
        assert _value(cluster, "SELECT count(*) FROM t") == 400 * 400


def _go_back(cluster: Cluster, name: str, result: dict) -> None:
    time = datetime.fromtimestamp(result["way_back"]["time_s"], UTC).isoformat(timespec="milliseconds")
    cluster.must("backtrack", time, "--cluster", name)


@pytest.mark.long
def test_a_way_back_has_the_unlogged_tables(cluster: Cluster) -> None:
    cluster.must("clone", "dev")
    cluster.must("sql", "--cluster", "dev", "INSERT INTO carts SELECT generate_series(1, 1000)")
    at = datetime.now(UTC).isoformat()
    for name, command in (("dev", ("clusters", "reset", "dev")), ("main", ("backtrack", at))):
        result = json.loads(cluster.must(*command, "--json"))
        assert "warnings" not in result
        _go_back(cluster, name, result)
        with cluster.writer_of(name)() as session:
            assert session.execute("SELECT count(*) FROM carts").fetchone() == (1000,)
    cluster.must("sql", "DROP TABLE carts; CREATE TABLE later AS SELECT 1 AS n")  # a reader cannot compare it
    assert cluster.unequal_readers("main") == []
    cluster.must("clusters", "delete", "dev")
