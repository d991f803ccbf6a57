"""A reader replicates from its writer, or restarts. A switchover keeps the cluster healthy. The tests share a cluster."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from glob import glob
from typing import Any

import psycopg
import pytest

from tests.harness.engine_processes import backends
from tests.harness.real_cluster import Cluster
from volume.limits import READER_STALL_S


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("following"))
    try:
        made.must(
            "up", "--detach", "--base-port", str(made.port), "--readers", "1", "--locale", "sv_SE.UTF-8"
        )
        _sql(made, "CREATE TABLE marks (name text PRIMARY KEY)")
        yield made
    finally:
        made.down()


@pytest.fixture
def cluster(shared: Cluster) -> Cluster:
    """The shared cluster, with its default user and database, and with a reader that has caught up."""
    _restore_default_names(shared)
    _until_reader_has(shared, os.urandom(8).hex())
    return shared


def _restore_default_names(cluster: Cluster) -> None:
    try:
        psycopg.connect(cluster.dsn, user="boss", dbname="shop").close()
    except psycopg.OperationalError:
        return  # no test has renamed them
    with psycopg.connect(cluster.dsn, user="other", dbname="template1", autocommit=True) as session:
        session.execute("CREATE DATABASE postgres TEMPLATE template0")
        session.execute("ALTER DATABASE shop RENAME TO main")
        session.execute("ALTER ROLE boss RENAME TO sixfold")
    cluster.down()
    cluster.must("up", "--detach")


def _instance(cluster: Cluster, role: str) -> dict[str, Any]:
    return next((each for each in cluster.status()["instances"] if each.get("role") == role), {})


def _sql(cluster: Cluster, *statements: str, reader: bool = False) -> list[tuple] | None:
    """The last statement's rows; None if no server answers."""
    try:
        with psycopg.connect(cluster.dsn, port=cluster.port + reader, autocommit=True) as session:
            cursor = [session.execute(statement) for statement in statements][-1]
            return cursor.fetchall() if cursor.description else []
    except psycopg.OperationalError:
        return None


def _until_reader_has(cluster: Cluster, mark: str) -> None:
    cluster.until(lambda: _sql(cluster, f"INSERT INTO marks VALUES ('{mark}') ON CONFLICT DO NOTHING") == [])
    # The reader may not have replayed the creation of the table yet.
    cluster.until(lambda: _sql(cluster, "SELECT to_regclass('marks') IS NOT NULL", reader=True) == [(True,)])
    query = f"SELECT pg_is_in_recovery() FROM marks WHERE name = '{mark}'"
    cluster.until(lambda: _sql(cluster, query, reader=True) == [(True,)])


def test_text_sorts_by_the_chosen_locale(cluster: Cluster) -> None:
    assert _sql(cluster, "SELECT 'apple' < 'Zebra', 'Zebra' < 'äpple'") == [(True, True)]


def test_a_reader_restarts_when_the_writer_raises_a_limit(cluster: Cluster) -> None:
    _sql(cluster, "ALTER SYSTEM SET max_connections = 550", "COPY (SELECT 1) TO PROGRAM 'kill -9 $PPID'")
    cluster.until(lambda: _sql(cluster, "SHOW max_connections") == [("550",)])
    _until_reader_has(cluster, "raised")
    assert "had to restart" in cluster.must("status")


def test_a_reader_restarts_when_its_wal_is_deleted(cluster: Cluster) -> None:
    _sql(cluster, "ALTER SYSTEM SET primary_conninfo = ''", "SELECT pg_reload_conf()", reader=True)
    cluster.until(lambda: _sql(cluster, "SELECT FROM pg_stat_replication") == [])
    _sql(cluster, "ALTER SYSTEM SET max_slot_wal_keep_size = 0", "SELECT pg_reload_conf()")
    _sql(cluster, *["SELECT pg_switch_wal()", "CHECKPOINT"] * 3)
    _sql(cluster, "ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")
    connection = f"host=127.0.0.1 port={cluster.port} user=sixfold"
    _sql(
        cluster, f"ALTER SYSTEM SET primary_conninfo = '{connection}'", "SELECT pg_reload_conf()", reader=True
    )
    _until_reader_has(cluster, "deleted")
    assert "received nothing" in _instance(cluster, "reader")["fell_behind"]
    assert "because it has received nothing" in cluster.must("clusters", "events")


@pytest.mark.parametrize("fails_over", [False, pytest.param(True, marks=pytest.mark.long)])
def test_the_writer_keeps_the_wal_that_a_reader_has_not_received(cluster: Cluster, fails_over: bool) -> None:
    name = _instance(cluster, "reader")["id"]
    if fails_over:
        cluster.must("instances", "add", "--tier", "0")
    cluster.until(lambda: _sql(cluster, "SELECT wal_status FROM pg_replication_slots") == [("reserved",)])
    with cluster.instances_of()[name]() as session:
        # While its replay is paused, PostgreSQL starts no new WAL receiver.
        session.execute("SELECT pg_wal_replay_pause()")
        cluster.until(
            lambda: session.execute("SELECT pg_get_wal_replay_pause_state()").fetchone() == ("paused",)
        )
        _sql(
            cluster,
            f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_replication WHERE application_name = '{name}'",
        )
        _sql(cluster, *["SELECT pg_switch_wal()", "CHECKPOINT"] * 7, "CREATE TABLE kept ()")
        if fails_over:
            cluster.kill(old := cluster.status()["writer"])
            cluster.until(lambda: _sql(cluster, "SELECT pg_switch_wal()", "CHECKPOINT") == [])
            cluster.must("instances", "remove", old)
        cluster.until(lambda: _instance(cluster, "writer").get("reader_wal_bytes", 0) > 20 << 20)
        oldest = "SELECT min(name) FROM pg_ls_waldir() WHERE length(name) = 24"
        kept = _sql(cluster, "CHECKPOINT", oldest)
        session.execute("SELECT pg_wal_replay_resume()")
        cluster.until(lambda: session.execute("SELECT 1 FROM pg_class WHERE relname = 'kept'").fetchone())
    cluster.until(lambda: _sql(cluster, oldest) > kept)
    _sql(cluster, "DROP TABLE kept")


def test_vacuum_keeps_the_rows_of_a_report_on_a_reader(cluster: Cluster) -> None:
    # A reader that has just started may not have sent its first feedback.
    cluster.until(lambda: _sql(cluster, "SELECT 1 FROM pg_stat_replication WHERE backend_xmin IS NOT NULL"))
    with psycopg.connect(cluster.dsn, port=cluster.port + 1) as report:
        report.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        before = report.execute("TABLE marks").fetchall()
        _sql(cluster, "DELETE FROM marks")
        cluster.until(lambda: _instance(cluster, "reader").get("holds_vacuum_s"))
        _sql(cluster, "VACUUM marks")
        _until_reader_has(cluster, "vacuumed")
        assert report.execute("TABLE marks").fetchall() == before
    cluster.until(lambda: _instance(cluster, "reader").get("holds_vacuum_s") == 0)


def test_the_instance_finds_each_new_wal_receiver_to_batch_its_wal(cluster: Cluster) -> None:
    instance = cluster.pids()[_instance(cluster, "reader")["id"]]

    def shared_sockets() -> set[str]:
        return _sockets(instance) & {name for pid in backends(instance) for name in _sockets(pid)}

    cluster.until(lambda: len(shared_sockets()) == 1)
    before = shared_sockets()
    _sql(cluster, "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
    cluster.until(lambda: bool(shared_sockets() - before))
    assert not before & _sockets(instance)


def _sockets(pid: int) -> set[str]:
    found = set()
    for file in glob(f"/proc/{pid}/fd/*"):
        with suppress(OSError):
            found.add(os.readlink(file))
    return {name for name in found if name.startswith("socket:")}


def test_a_long_query_is_lag_and_no_fault(cluster: Cluster) -> None:
    with psycopg.connect(cluster.dsn, port=cluster.port + 1) as long:
        long.execute("SELECT FROM marks")
        _sql(cluster, "TRUNCATE marks")
        cluster.until(lambda: _instance(cluster, "reader").get("lag_ms", 0) > 8000)
        assert long.execute("SELECT count(*) > 0 FROM marks").fetchall() == [(True,)]


@pytest.mark.long
def test_a_reader_of_an_idle_writer_survives_frequent_reloads(cluster: Cluster) -> None:
    """Each reload postpones the WAL receiver's request for a keepalive."""
    silence = (
        "SELECT extract(epoch FROM now() - last_msg_receipt_time), pg_reload_conf() FROM pg_stat_wal_receiver"
    )
    with cluster.instances_of()[_instance(cluster, "reader")["id"]]() as session:
        cluster.until(lambda: session.execute(silence).fetchone()[0] > 3 * READER_STALL_S)
        assert session.execute("SELECT status FROM pg_stat_wal_receiver").fetchall() == [("streaming",)]


def test_a_switchover_tries_the_settings_first_and_keeps_the_statistics(cluster: Cluster) -> None:
    with cluster.connect() as session:
        session.execute("CREATE UNLOGGED TABLE counted AS SELECT generate_series(1, 30)")
        session.execute("ALTER SYSTEM SET shared_preload_libraries = pg_cronn")
        refused = cluster.run("failover")
        assert refused.returncode == 1 and 'could not access file "pg_cronn"' in refused.stderr
        session.execute("ALTER SYSTEM RESET shared_preload_libraries")
    reader = _instance(cluster, "reader")["id"]
    cluster.kill(reader)
    cluster.start(reader)
    _until_reader_has(cluster, "restarted")
    assert f"Promoted {reader} to writer" in cluster.must("failover")
    assert _sql(
        cluster, "SELECT count(*), pg_stat_get_tuples_inserted('counted'::regclass) FROM counted"
    ) == [(30, 30)]


@pytest.mark.long
def test_one_command_rebuilds_the_indexes_that_status_names(cluster: Cluster) -> None:
    _sql(cluster, "UPDATE pg_database SET datcollversion = '1.2' WHERE datname = 'main'")
    cluster.must("failover")
    cluster.until(lambda: _instance(cluster, "writer").get("stale_indexes"))
    assert "main.public.marks_pkey" in cluster.must("status")
    assert re.search(r"Rebuilt \S*marks_pkey", cluster.must("extensions", "reindex"))
    cluster.until(lambda: _instance(cluster, "writer").get("stale_indexes") == [])


@pytest.mark.long
def test_a_live_subscription_receives_nothing_in_a_clone(cluster: Cluster) -> None:
    _sql(
        cluster, "ALTER SYSTEM SET wal_level = logical", "CREATE DATABASE inbox", "CREATE TABLE news (id int)"
    )
    cluster.must("failover")
    _sql(
        cluster,
        "CREATE PUBLICATION p FOR TABLE news",
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
    )
    with psycopg.connect(cluster.dsn, dbname="inbox", autocommit=True) as inbox:
        inbox.execute("CREATE TABLE news (id int)")
        inbox.execute(
            f"CREATE SUBSCRIPTION s CONNECTION '{cluster.dsn}' PUBLICATION p WITH (create_slot = false, copy_data = false)"
        )
        cluster.must("snapshots", "create", "subscribed")
        inbox.execute("ALTER SUBSCRIPTION s DISABLE")  # the slot is free, so a clone could take the next row
        cluster.until(
            lambda: (
                _sql(cluster, "SELECT active FROM pg_replication_slots WHERE slot_name = 's'") == [(False,)]
            )
        )
        _sql(cluster, "INSERT INTO news VALUES (1)")
        # Isolation alone would keep a running subscription from its publisher.
        printed = cluster.must("restore", "subscribed", "dev", "--no-isolated")
        assert "Disabled subscription s in database inbox" in printed and "replication slot s" in printed
        assert "sixfold_readers" not in printed
        url = printed.split()[-1]
        inbox.execute("ALTER SUBSCRIPTION s ENABLE")
        cluster.until(lambda: inbox.execute("TABLE news").fetchall() == [(1,)])
        inbox.execute("DROP SUBSCRIPTION s")
    with psycopg.connect(url, dbname="inbox") as clone:
        assert clone.execute("TABLE news").fetchall() == []
    cluster.must("clusters", "delete", "dev")


@pytest.mark.long
def test_a_start_that_fails_says_why_and_an_empty_value_repairs_it(cluster: Cluster) -> None:
    _sql(cluster, "ALTER SYSTEM SET shared_preload_libraries = pg_cronn")
    cluster.kill(_instance(cluster, "writer")["id"])
    cluster.until(lambda: "pg_cronn" in cluster.must("status"))
    cluster.down()
    assert "pg_cronn" in cluster.run("up", "--detach").stderr
    cluster.must("up", "--detach", "--set", "shared_preload_libraries=''", "--set", "wal_level=minimal")
    assert _instance(cluster, "reader")["stands_by"]
    assert "pg_cronn" not in cluster.must("status")
    cluster.must("failover")
    cluster.must("sql", "ALTER SYSTEM RESET shared_preload_libraries")
    cluster.down()
    cluster.must("up", "--detach", "--set", "wal_level=", "--set", "shared_preload_libraries=")


@pytest.mark.long
def test_commands_and_readers_find_a_renamed_role_and_database(cluster: Cluster) -> None:
    _sql(cluster, "CREATE ROLE other SUPERUSER LOGIN")
    with psycopg.connect(cluster.dsn, user="other", dbname="template1", autocommit=True) as session:
        session.execute("DROP DATABASE postgres WITH (FORCE)")
        session.execute("ALTER DATABASE main RENAME TO shop")
        session.execute("ALTER ROLE sixfold RENAME TO boss")
    cluster.down()
    assert "-U boss shop" in cluster.must("up", "--detach")
    assert "shop" in cluster.must("sql", "--reader", "SELECT current_database()")
