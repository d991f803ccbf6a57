"""Upgrades of the engine on real deployments. They download other versions."""

import json
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from clients.deployment.access import connect
from cluster.engine import EngineName
from proto.upgrades_pb2 import StartUpgradeRequest
from tests.cluster.upgrade_loop import run_round
from tests.harness.ledger import Ledger, run_clients, until_acknowledged
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.timeout(1200)

_SCHEMA = """
CREATE EXTENSION vector;
CREATE TABLE items AS SELECT n, n % 7 AS kind, n % 7 AS twin, '[1,2]'::vector AS v FROM generate_series(1, 5000) AS n;
CREATE STATISTICS of_twins ON kind, twin FROM items;
ANALYZE items;
CREATE UNLOGGED TABLE scratch AS SELECT 4711 AS n;
CREATE VIEW topology AS SELECT server_id FROM aurora_replica_status();
CREATE ROLE app LOGIN PASSWORD 'secret';
ALTER ROLE app SET work_mem = '9MB';
ALTER SYSTEM SET work_mem = '7MB';
"""


@contextmanager
def _deployment(folder, engine, *options):
    cluster = Cluster(folder, deadline_s=600, engine=engine)
    try:
        cluster.up(*options)
        yield cluster
    finally:
        cluster.down()


def _value(cluster, query, *options):
    """The result of a query of one text column, through `sixfold sql`."""
    printed = cluster.must("sql", *options, f"SELECT concat('<', ({query}), '>') AS marked")
    return re.search(r"<(.*)>", printed)[1]


def _state(cluster, *options):
    """The major version and the number of marks."""
    found = _value(cluster, "SELECT concat(count(*), ' ', version()) FROM marks", *options)
    count, major = re.match(r"(\d+) (?:PostgreSQL )?(\d+)", found).groups()
    return int(major), int(count)


def _names(cluster):
    listed = json.loads(cluster.must("clusters", "--json"))
    return sorted(each["name"] for each in listed if "~" not in each["name"])


@pytest.mark.parametrize(
    ("engine", "old", "new"),
    [
        pytest.param(EngineName.POSTGRES, 17, 18, marks=pytest.mark.long),
        pytest.param(EngineName.MYSQL, 8, 9, marks=pytest.mark.nightly),
    ],
)
def test_every_time_around_an_upgrade_can_be_read_restored_and_backtracked_to(tmp_path, engine, old, new):
    with _deployment(tmp_path, engine, "--readers", "1", "--gateway") as cluster:
        backup = str(tmp_path / "backup")
        cluster.must("sql", "CREATE TABLE marks (n int PRIMARY KEY); INSERT INTO marks VALUES (1)")
        cluster.must("backups", "enable", backup, "--wait")
        before_s = time.time()
        with cluster.connect() as session:
            session.execute("INSERT INTO marks VALUES (2)")
            done = json.loads(cluster.must("upgrade", str(new), "--json"))
            session.execute("INSERT INTO marks VALUES (3)")  # the gateway has kept the session
        after_s = time.time()
        cluster.must("sql", "INSERT INTO marks VALUES (4)")
        cluster.must("backups", "show", "--wait")
        assert cluster.unequal_readers() == []
        switched_s = done["switched_s"]
        for at_s, expected in (
            (before_s, (old, 1)),
            (switched_s - 0.5, (old, 2)),
            (switched_s + 0.001, (new, 2)),
            (after_s, (new, 3)),
        ):
            at = f"@{at_s:.6f}"
            assert _state(cluster, "--at", at) == expected
            cluster.must("restore", "--from", backup, "--at", at, "restored")
            assert _state(cluster, "--cluster", "restored") == expected
            cluster.must("clusters", "delete", "restored")
            cluster.must("backtrack", at)
            assert _state(cluster) == expected
        cluster.must("backups", "verify", backup)


@pytest.mark.long
def test_postgresql_keeps_its_statistics_settings_roles_and_extensions(tmp_path):
    with _deployment(tmp_path, EngineName.POSTGRES, "--readers", "1") as cluster:
        cluster.must("sql", stdin=_SCHEMA + "CREATE TABLE marks (n int);")
        assert "Nothing was changed" in cluster.must("upgrade", "18", "--dry-run")
        cluster.must("clone", "try", "--upgrade", "18")
        assert (_state(cluster), _state(cluster, "--cluster", "try")) == ((17, 0), (18, 0))
        cluster.must("clusters", "delete", "try")

        reader = next(it for id, it in cluster.instances_of().items() if id != cluster.status()["writer"])
        with ThreadPoolExecutor(1) as pool, reader() as session:
            command = pool.submit(cluster.must, "upgrade", "18")
            cluster.until(lambda: cluster.status()["upgrade"]["step"] == "upgrading" or command.done())
            assert session.execute("SELECT count(*) FROM items").fetchone() == (5000,)
            assert "sixfold backtrack" in command.result()
        for query, expected in {
            "SELECT count(*) FROM items WHERE v <-> '[1,2]' = 0": "5000",
            "SELECT n_distinct FROM pg_stats WHERE tablename = 'items' AND attname = 'kind'": "7",
            "SELECT n FROM scratch": "4711",
            "SELECT count(*) FROM topology": "2",
            "SELECT rolconfig[1] FROM pg_roles WHERE rolname = 'app'": "work_mem=9MB",
            "SELECT current_setting('work_mem')": "7MB",
        }.items():
            assert _value(cluster, query) == expected
        cluster.until(lambda: _value(cluster, "SELECT count(*) FROM pg_statistic_ext_data") == "1")
        assert _names(cluster) == ["main"] and cluster.damage() == []


@pytest.mark.long
def test_a_refused_upgrade_keeps_the_sessions_and_a_cancelled_one_the_version(tmp_path):
    with _deployment(tmp_path, EngineName.POSTGRES) as cluster, cluster.connect() as session:
        for create, reason, drop in (
            (
                ["CREATE TABLESPACE fast LOCATION ''", "CREATE TABLE placed (n int) TABLESPACE fast"],
                "main.public.placed",
                ["DROP TABLE placed", "DROP TABLESPACE fast"],
            ),
            (
                ["SELECT pg_create_physical_replication_slot('standby')"],
                "slots standby would be lost",
                ["SELECT pg_drop_replication_slot('standby')"],
            ),
            (["CREATE TABLE calls (handler regproc)"], "public.calls.handler", ["DROP TABLE calls"]),
        ):
            for statement in create:
                session.execute(statement)
            refused = cluster.run("upgrade", "18")
            assert refused.returncode == 1 and reason in refused.stderr, refused.stderr
            for statement in drop:
                session.execute(statement)
        assert "cannot be downgraded" in cluster.run("upgrade", "16").stderr
        cluster.until(lambda: _names(cluster) == ["main"])
        assert session.execute("SELECT current_setting('server_version')").fetchone()[0].startswith("17.")

        session.execute("CREATE TABLE marks AS SELECT 1 AS n")
        session.close()
        with connect(cluster.folder.path) as client:
            client.change(StartUpgradeRequest(version="18", skip_rehearsal=True))
        cluster.until(lambda: cluster.status()["upgrade"]["step"] == "upgrading")
        assert "Cancelled" in cluster.must("upgrade", "--cancel")
        cluster.until(lambda: cluster.answers() and _names(cluster) == ["main"])
        assert _state(cluster) == (17, 1)


@pytest.mark.long
def test_a_minor_upgrade_through_the_gateway_causes_no_client_error(tmp_path):
    options = ("--engine-version", "18.4", "--readers", "2", "--gateway")
    with _deployment(tmp_path, EngineName.POSTGRES, *options) as cluster:
        ledger = Ledger(cluster.connect)
        ledger.set_up()
        clients = run_clients(ledger, random.Random(1), 3, 0.01)
        until_acknowledged(ledger, 20)
        release = json.loads(cluster.must("upgrade", "--json"))["to_version"]
        until_acknowledged(ledger, 20)
        assert all(each.is_alive() for each in clients)
        for each in clients:
            each.stop()
        assert ledger.verify() and not ledger.doubts
        assert {each["engine_version"] for each in cluster.status()["instances"]} == {release} != {"18.4"}
        assert "already runs" in cluster.must("upgrade")


@pytest.mark.long
def test_an_upgrade_survives_the_loss_of_the_control_plane_and_of_the_writer(tmp_path):
    with _deployment(tmp_path, EngineName.POSTGRES, "--readers", "1") as cluster:
        for victim in ("control", "writer"):
            upgrade, problems = run_round(cluster, "upgrading", victim, random.Random(1))
            assert (upgrade.step, problems) == ("done", [])


@pytest.mark.nightly
def test_mysql_moves_one_series_at_a_time_and_keeps_its_accounts(tmp_path):
    with _deployment(tmp_path, EngineName.MYSQL, "--engine-version", "8.0") as cluster:
        cluster.must("sql", "CREATE TABLE marks (n int PRIMARY KEY); INSERT INTO marks VALUES (1)")
        cluster.must("sql", "CREATE USER app IDENTIFIED WITH mysql_native_password BY 'secret'")
        assert "upgrade to 8.4 first" in cluster.run("upgrade", "9").stderr
        assert "'app'@'%'" in cluster.run("clone", "try", "--upgrade", "8.4").stderr
        assert _names(cluster) == ["main"]
        cluster.must("sql", "ALTER USER app IDENTIFIED WITH caching_sha2_password BY 'secret'")
        cluster.must("clone", "try", "--upgrade", "8.4")
        cluster.must("instances", "add", "--cluster", "try")
        assert _value(cluster, "SELECT version() FROM marks", "--cluster", "try").startswith("8.4.")
        assert (
            _value(cluster, "SELECT count(*) FROM mysql.user WHERE user = 'app'", "--cluster", "try") == "1"
        )


@pytest.mark.nightly
def test_postgis_and_statistics_reach_a_version_whose_pg_upgrade_keeps_none(tmp_path):
    with _deployment(tmp_path, EngineName.POSTGRES, "--engine-version", "16") as cluster:
        cluster.must("extensions", "add", "postgis", "--allow-older")
        cluster.must("sql", "CREATE EXTENSION IF NOT EXISTS postgis")
        cluster.must("sql", "CREATE TABLE places AS SELECT ST_Point(3, 4) AS at FROM generate_series(1, 10)")
        cluster.must("clone", "try", "--upgrade", "17")
        with cluster.writer_of("try")() as session:
            assert session.execute("SELECT max(ST_Distance(at, ST_Point(0, 0))) FROM places").fetchone() == (
                5,
            )
            cluster.until(
                lambda: bool(session.execute("SELECT 1 FROM pg_stats WHERE tablename = 'places'").fetchall())
            )
        assert cluster.damage("try") == []
