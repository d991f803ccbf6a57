"""Auto-pause combined with the other operations of a cluster. What depends on the engine runs with both."""

import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.request import urlopen

import psycopg
import pytest

from clients.deployment.access import control_address
from clients.deployment.control_client import ControlClient
from clients.deployment.sql_target import status_and_address
from cluster.errors import CommandFailed
from proto.capacity_pb2 import WakeRequest
from proto.clusters_pb2 import ChangeInstanceRequest, DropInstanceRequest
from runtime.data_directory import DataDirectory
from sixfold.commands.extensions.extensions import open_writer
from sixfold.commands.extensions.reindex import rebuild_stale_indexes
from sixfold.commands.upgrade.upgrade_report import upgrade_cluster
from sixfold.options import Deployment
from sixfold.testing.drivers import DRIVERS, rows
from tests.capacity.auto_pause import SOON, instance_pids, until_paused
from tests.capacity.polled_cluster import polled_cluster
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long


@contextmanager
def _running(engine):
    with polled_cluster("--engine", engine, "--readers", "1", *SOON) as made:
        made.run("sql", "CREATE TABLE t (n int PRIMARY KEY)")
        yield made


@pytest.fixture(scope="module")
def postgres():
    with _running("postgres") as made:
        yield made


@pytest.fixture(scope="module")
def mysql():
    with _running("mysql") as made:
        yield made


@pytest.fixture
def cluster(request):
    return request.getfixturevalue(getattr(request, "param", "postgres"))


with_both_engines = pytest.mark.parametrize("cluster", ["postgres", "mysql"], indirect=True)


def ask(cluster, statement, address=""):
    url = cluster.url.replace(f"{cluster.host}:{cluster.port}", address) if address else cluster.url
    with DRIVERS[cluster.engine].connect(url) as session:
        return rows(session, statement)


def insert(cluster, n):
    with cluster.connect() as session:
        session.cursor().execute(f"INSERT INTO t VALUES ({n})")


def until_put_off(cluster, why):
    wait_until(lambda: why in cluster.status()["capacity"]["awake_because"], f"the reason {why!r}")


def test_copies_and_a_restart_of_everything_leave_it_paused(cluster):
    insert(cluster, 1)
    until_paused(cluster)
    before, failovers = cluster.status(), cluster.run("clusters", "events", "--all").count("failover")
    cluster.run("snapshots", "create", "kept")
    with cluster.clone() as copy:
        assert ask(copy, "SELECT n FROM t WHERE n = 1") == [(1,)]
        assert copy.status()["capacity"] is None
    for each in before["processes"]:
        if each["role"] == "control":
            os.kill(each["pid"], signal.SIGKILL)
    cluster.run("up", "--detach")
    cluster.run("down")
    assert "paused since" in cluster.run("up", "--detach")
    assert cluster.status()["capacity"] == before["capacity"]
    assert ask(cluster, "SELECT n FROM t WHERE n = 1") == [(1,)]
    assert cluster.status()["writer"] == before["writer"]
    assert cluster.run("clusters", "events", "--all").count("failover") == failovers


def test_commands_and_the_reader_endpoint_wake_it(cluster):
    for words, who in (
        (["sql", "--reader", "SELECT 1"], "`sixfold sql`"),
        (["failover"], "a failover"),
        (["instances", "add"], "a new instance"),
        (["instances", "remove", "db3"], "the removal of db3"),
        (["clusters", "start", "main"], "`sixfold clusters start`"),
    ):
        until_paused(cluster)
        cluster.run(*words)
        assert cluster.status()["capacity"]["woken_by"] == who
    until_paused(cluster)
    assert ask(cluster, "SELECT 1", f"{cluster.host}:{cluster.port + 1}") == [(1,)]
    assert "was woken by a failover" in cluster.run("clusters", "events", "--all")
    with urlopen(f"http://{DataDirectory(cluster.folder).load().control.metrics}/metrics") as answer:
        assert 'sixfold_cluster_wakes_total{cluster="main"}' in answer.read().decode()


def test_a_failover_waits_for_the_readers_of_a_cluster_that_a_client_has_just_woken(cluster):
    until_paused(cluster)
    before = cluster.status()["writer"]
    with ControlClient(control_address(cluster.folder)) as client:
        client.change(WakeRequest(cluster="main", who="a client"))
        assert client.fail_over("", "main")[0] != before


@contextmanager
def resuming(cluster):
    """A client resumes the cluster. The block must call functions, because a command would start too late."""
    until_paused(cluster)
    with ControlClient(control_address(cluster.folder)) as client, ThreadPoolExecutor(1) as pool:
        answer = pool.submit(ask, cluster, "SELECT 1")
        wait_until(lambda: not client.status().paused, "the resume", interval_s=0.01)
        yield client
        assert answer.result() == [(1,)]


def test_upgrade_waits_for_a_cluster_that_is_resuming(cluster):
    release = re.match(r"\D*([\d.]+)", ask(cluster, "SELECT version()")[0][0])[1]
    with resuming(cluster) as client:
        result = upgrade_cluster(client, "main", release, Deployment(cluster.folder), dry_run=True)
    assert result.from_version == release


def test_sql_waits_for_a_reader_that_is_resuming(cluster):
    with resuming(cluster):
        status, address = status_and_address(DataDirectory(cluster.folder), None, "main", None, reader=True)
    assert [each.report.role for each in status.instances if each.report.sql_address == address] == ["reader"]


def test_extensions_wait_for_a_cluster_that_is_resuming(cluster):
    with resuming(cluster), open_writer(Deployment(cluster.folder), "main") as (_, status, writer):
        assert writer.instance == status.writer
    with resuming(cluster):
        assert rebuild_stale_indexes(Deployment(cluster.folder), "main") == []


def test_a_paused_cluster_can_be_backtracked_and_stopped(cluster):
    insert(cluster, 2)
    moment = cluster.now()
    insert(cluster, 3)
    until_paused(cluster)
    cluster.backtrack(moment)
    assert ask(cluster, "SELECT n FROM t WHERE n IN (2, 3)") == [(2,)]
    until_paused(cluster)
    cluster.run("clusters", "stop", "main")
    with pytest.raises(DRIVERS[cluster.engine].no_writer):
        cluster.connect()
    assert not instance_pids(cluster.status())
    cluster.run("clusters", "start", "main")


def test_a_paused_clone_is_deleted(cluster):
    cluster.run("clone", "idle", *SOON)

    def paused():
        return {each["name"]: each["paused"] for each in json.loads(cluster.run("clusters", "--json"))}

    wait_until(lambda: paused()["idle"], "the clone's pause", interval_s=1)
    cluster.run("clusters", "delete", "idle")
    assert "idle" not in paused()


@with_both_engines
def test_sessions_that_a_pause_would_end_keep_it_awake(cluster):
    with cluster.connect() as session:
        session.cursor().execute("CREATE TEMPORARY TABLE mine AS SELECT 5 AS n")
        until_put_off(cluster, "is pinned")
        assert cluster.status()["gateway"]["pinned"] == 1
        assert rows(session, "SELECT n FROM mine") == [(5,)]
        (own,) = (each["sql_address"] for each in cluster.status()["instances"] if each["role"] == "writer")
        direct = DRIVERS[cluster.engine].connect(cluster.url.replace(f"{cluster.host}:{cluster.port}", own))
        if cluster.engine == "postgres":
            with psycopg.connect(direct.info.dsn, replication="true"):
                until_put_off(cluster, "replication")
    with direct:
        until_put_off(cluster, "bypasses the gateway")
        assert rows(direct, "SELECT 1") == [(1,)]
    until_paused(cluster)


@with_both_engines
def test_a_statement_that_arrives_during_an_auto_pause_is_answered(cluster):
    folder = DataDirectory(cluster.folder)
    with cluster.connect() as session:
        for n in range(100, 104):
            process, event = ("control", "pause.begun") if n % 2 else (folder.load().agent, "process.ended")
            with folder.log_file(process).open() as lines:
                lines.seek(0, os.SEEK_END)
                wait_until(lambda: event in lines.readline(), event, 60, interval_s=0)  # noqa: B023
            session.cursor().execute(f"INSERT INTO t VALUES ({n})")
        assert rows(session, "SELECT count(*) FROM t WHERE n >= 100") == [(4,)]


def test_the_gateway_is_enabled_and_disabled_at_the_cluster_endpoint(cluster):
    with pytest.raises(CommandFailed, match="steps of"):
        cluster.run("clusters", "set", "--min-acu", "0.3")
    until_paused(cluster)
    assert "gateway is disabled" in cluster.run("clusters", "set", "--min-acu", "0.5")
    assert ask(cluster, "SELECT 1") == [(1,)]
    cluster.run("clusters", "set", "--gateway")
    with cluster.connect() as session:
        cluster.run("failover")
        assert rows(session, "SELECT 1") == [(1,)]
    assert "gateway is disabled" in cluster.run("clusters", "set", "--no-gateway")
    assert ask(cluster, "SELECT 1") == [(1,)]
    cluster.run("clusters", "set", *SOON)


def test_backup_scrub_and_the_move_of_a_copy_need_no_instance(cluster, tmp_path):
    until_paused(cluster)
    before = cluster.status()["capacity"]
    cluster.run("backups", "enable", str(tmp_path / "backup"))
    wait_until(lambda: cluster.status()["backup"]["restorable"], "the backup")
    cluster.run("backups", "disable")
    cluster.run("nodes", "scrub")
    cluster.run("nodes", "add", "--az", "az1")
    cluster.run("nodes", "drain", "s1")
    wait_until(lambda: all(it["node"] != "s1" for it in cluster.status()["segments"]), "the move")
    assert cluster.status()["capacity"] == before


@with_both_engines
def test_a_session_lives_through_a_reboot_and_the_removal_of_its_writer(cluster):
    """It comes last, because it leaves neither a reader nor auto-pause."""
    until_paused(cluster)
    cluster.run("clusters", "set", "--min-acu", "0.5", "--gateway")
    wait_until(lambda: all(it["state"] == "ok" for it in cluster.status()["instances"]), "the reader")
    writer = cluster.status()["writer"]
    with cluster.connect() as session, ThreadPoolExecutor() as pool:
        for n, request in enumerate(
            (ChangeInstanceRequest(name=writer, restart=True), DropInstanceRequest(name=writer))
        ):
            asked, count = pool.submit(change, cluster, request), 0
            while not asked.done():
                count += 1
                session.cursor().execute(f"INSERT INTO t VALUES ({-1_000_000 * n - count})")
            asked.result()
            assert rows(session, f"SELECT count(*) FROM t WHERE n < {-1_000_000 * n}") == [(count,)]
    assert cluster.status()["writer"] != writer


def change(cluster, request):
    with ControlClient(control_address(cluster.folder)) as client:
        client.change(request)
        wait_until(lambda: _writer_serves(client), "the writer")


def _writer_serves(client):
    (main,) = (each for each in client.describe() if each.name == "main")
    return any(it.writes and it.serves and not it.restarting for it in main.instance)
