"""`--aurora-defaults` and `--require-passwords`, together with readers, clones, failover and the gateway."""

import psycopg
import pymysql
import pytest

from cluster.engine import EngineName
from runtime.network.addresses import host_and_port
from tests.harness.real_cluster import Cluster


def _value(connect, statement):
    with connect() as session:
        return session.execute(statement).fetchone()[0]


@pytest.fixture(scope="module")
def mysql(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("aurora"), engine=EngineName.MYSQL) as cluster:
        logging = ("--set=log_output=TABLE", "--set=general_log=ON")
        cluster.up("--copies=1", "--aurora-defaults", "--readers=1", "--gateway", *logging)
        yield cluster


def _login(cluster, user, password):
    host, port = host_and_port(cluster.spec().endpoint)
    return pymysql.connect(
        host=host, port=port, user=user, password=password, ssl_disabled=True, autocommit=True
    )


@pytest.mark.long
def test_a_native_password_passes_the_gateway_and_survives_a_failover(mysql):
    mysql.must(
        "sql",
        "CREATE USER old IDENTIFIED BY 'right'; CREATE USER new IDENTIFIED WITH caching_sha2_password BY 'right'",
    )
    mysql.must("sql", "CALL mysql.rds_set_configuration('binlog retention hours', 72)")
    for user in ("old", "new"):
        with pytest.raises(pymysql.OperationalError, match="Access denied"):
            _login(mysql, user, "wrong")
    with _login(mysql, "old", "right") as old, _login(mysql, "new", "right") as new:
        assert old.server_public_key is None and new.server_public_key
        mysql.must("failover")
        cursor = old.cursor()
        cursor.execute("SELECT current_user()")
        assert cursor.fetchone() == ("old@%",)
    purges_after = "SELECT @@binlog_expire_logs_seconds * @@binlog_expire_logs_auto_purge"
    mysql.until(lambda: _value(mysql.connect, purges_after) == 72 * 3600)


@pytest.mark.long
def test_readers_get_every_row_after_a_reset_of_the_binary_log(mysql):
    mysql.must("sql", "CREATE TABLE t (a int PRIMARY KEY) ENGINE=MEMORY; INSERT INTO t VALUES (0)")
    assert mysql.unequal_readers() == []
    inserts = "".join(f"INSERT INTO t VALUES ({each});" for each in range(1, 50))
    mysql.must("sql", f"RESET BINARY LOGS AND GTIDS; {inserts}")
    mysql.until(lambda: any("binlog.reset" in log for log in mysql.logs().values()))
    mysql.must("sql", "INSERT INTO t VALUES (50)")
    assert mysql.unequal_readers() == []


@pytest.mark.long
def test_a_rotation_moves_the_log_and_reaches_no_reader(mysql):
    logged = "SELECT count(*) FROM mysql.{} WHERE argument = 'DO 42'"
    with mysql.connect() as session:
        session.execute("DO 42")
        before = session.execute("SELECT @@gtid_executed").fetchone()
        session.execute("CALL mysql.rds_rotate_general_log")
        assert session.execute("SELECT @@gtid_executed, @@sql_log_bin").fetchone() == (*before, 1)
    assert [_value(mysql.connect, logged.format(each)) for each in ("general_log", "general_log_backup")] == [
        0,
        1,
    ]


@pytest.mark.long
def test_rds_kill_ends_a_client_but_not_the_instance(mysql):
    own = "SELECT min(id) FROM performance_schema.processlist WHERE user = 'root'"
    with mysql.connect() as session, mysql.connect() as victim:
        with pytest.raises(pymysql.OperationalError, match="not owner"):
            session.execute(f"CALL mysql.rds_kill({_value(mysql.connect, own)})")
        session.execute(f"CALL mysql.rds_kill({victim.execute('SELECT connection_id()').fetchone()[0]})")
        with pytest.raises(pymysql.OperationalError):
            victim.execute("DO sleep(60)")


@pytest.mark.long
def test_a_clone_has_the_defaults_and_another_cluster_does_not(mysql):
    mysql.must("clone", "copy")
    mysql.must("clusters", "create", "plain")
    is_strict = "SELECT @@sql_mode <> ''"
    assert [_value(mysql.writer_of(each), is_strict) for each in ("copy", "plain")] == [0, 1]
    mysql.must("clusters", "delete", "copy")
    mysql.must("clusters", "delete", "plain")


def test_postgres_gets_the_defaults_only_when_a_cluster_is_created(tmp_path):
    libraries = "SHOW shared_preload_libraries"
    with Cluster(tmp_path) as cluster:
        cluster.up("--copies=1", "--require-passwords", "--readers", "1")
        assert "already running" in cluster.must("up", "--require-passwords")
        assert "only to a new cluster" in cluster.run("up", "--aurora-defaults").stderr
        cluster.must("clusters", "create", "shop", "--aurora-defaults")
        cluster.must(
            "sql", "--cluster", "shop", "CREATE ROLE app LOGIN PASSWORD 'right' IN ROLE rds_superuser"
        )
        cluster.must("clone", "copy", "--cluster", "shop")
        found = [_value(cluster.writer_of(each), libraries) for each in ("main", "shop", "copy")]
        assert found == ["", "pg_stat_statements", "pg_stat_statements"]
        host, port = host_and_port(cluster.spec().endpoint_of("copy"))
        place = f"host={host} port={port} user=app dbname=main"
        with psycopg.connect(place, password="right") as session:
            session.execute("SET session_replication_role = replica; SELECT aurora_version()")
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(place, password="wrong")
