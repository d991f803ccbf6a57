"""MySQL on the volume: privileges, readers, failover and clones. The tests share one cluster with a reader."""

import json
import os
import signal
import subprocess
from datetime import UTC, datetime

import pymysql
import pytest

from cluster.engine import EngineName
from db_instance.engines.mysql.binaries import find_binaries
from tests.harness.dialects import version_under_test
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.timeout(300)

_DENIED = (1044, 1045, 1142, 1227, 1410, 3630, 3879)


@pytest.fixture
def mysql(mysql):
    return mysql.cluster


def _ask(connect, statement):
    with connect() as connection:
        return connection.execute(statement).fetchall()


def _instance(cluster, role):
    return next((each for each in cluster.status()["instances"] if each.get("role") == role), {})


def _as_root(cluster, instance, *statements):
    with pymysql.connect(
        unix_socket=str(cluster.folder.data_dir(instance) / "mysql/run/mysql.sock"), user="root"
    ) as root:
        for each in statements:
            root.query(each)


@pytest.mark.parametrize(
    "statement",
    [
        "SET GLOBAL sync_binlog = 0",
        "SET PERSIST_ONLY sync_binlog = 0",
        "SET sql_log_bin = 0",
        "RESET MASTER" if version_under_test(EngineName.MYSQL) == "8.0" else "RESET BINARY LOGS AND GTIDS",
        "STOP REPLICA",
        "ALTER INSTANCE DISABLE INNODB REDO_LOG",
        "GRANT SUPER ON *.* TO CURRENT_USER",
        "GRANT SYSTEM_VARIABLES_ADMIN ON *.* TO CURRENT_USER",
        "GRANT SESSION_VARIABLES_ADMIN ON *.* TO CURRENT_USER",
        "GRANT SYSTEM_USER ON *.* TO CURRENT_USER",
        "GRANT root@localhost TO CURRENT_USER",
        "GRANT INSERT ON mysql.* TO CURRENT_USER",
        "GRANT UPDATE ON mysql.user TO CURRENT_USER",
        "GRANT UPDATE (Super_priv) ON mysql.user TO CURRENT_USER",
        "UPDATE mysql.user SET Super_priv = 'Y'",
        "INSERT INTO mysql.global_grants VALUES ('sixfold', '127.0.0.0/8', 'SYSTEM_USER', 'Y')",
        "CREATE DEFINER = root@localhost PROCEDURE p() SET GLOBAL sync_binlog = 0",
        "ALTER USER root@localhost IDENTIFIED BY 'x'",
        "DROP USER sixfold_replica",
    ],
)
def test_the_administrator_cannot_weaken_commits_or_gain_privileges(mysql, statement) -> None:
    with pytest.raises(pymysql.Error) as refusal:
        _ask(mysql.connect, statement)
    assert refusal.value.args[0] in _DENIED


def test_a_new_user_inherits_the_limits_and_internal_accounts_admit_no_client(mysql) -> None:
    _ask(mysql.connect, "CREATE USER app")
    _ask(mysql.connect, "GRANT SELECT, UPDATE ON *.* TO app")
    with (
        pymysql.connect(host="127.0.0.1", port=mysql.port, user="app") as app,
        pytest.raises(pymysql.Error, match="1142"),
    ):
        app.query("UPDATE mysql.user SET Super_priv = 'Y'")
    for user in ("root", "sixfold_replica"):
        # For an account that does not exist, MySQL pretends a random plugin. That may be one which is not loaded.
        with pytest.raises(pymysql.Error, match=r"1045|1524"):
            pymysql.connect(host="127.0.0.1", port=mysql.port, user=user)


def test_a_new_database_has_four_byte_text_and_summer_time(mysql) -> None:
    summer = "CONVERT_TZ('2030-07-01 12:00', 'UTC', 'Europe/Berlin')"
    assert _ask(mysql.connect, f"SELECT @@collation_database, hour({summer})") == [("utf8mb4_0900_ai_ci", 14)]


def test_a_plugin_of_the_user_is_loaded_beside_ours(mysql) -> None:
    plugins = {name for name, *_ in _ask(mysql.connect, "SHOW PLUGINS")}
    assert {"auth_socket", "rpl_semi_sync_source"} <= plugins


def test_myisam_tables_and_writes_on_a_reader_are_refused(mysql) -> None:
    with pytest.raises(pymysql.Error, match="MyISAM is disabled"):
        _ask(mysql.connect, "CREATE TABLE m (id int) ENGINE = MyISAM")
    with pytest.raises(pymysql.Error, match="1290"):
        _ask(mysql.instances_of()[_instance(mysql, "reader")["id"]], "CREATE TABLE r (id int)")


def _reader(cluster):
    return cluster.instances_of()[_instance(cluster, "reader")["id"]]


def _read_binary_log(cluster, executed):
    """Ask the writer for its log as a replica does that has these GTIDs."""
    program = find_binaries(None).folder / "mysqlbinlog"
    source = ("--read-from-remote-source=BINLOG-DUMP-GTIDS", f"--exclude-gtids={executed}")
    login = ("-h127.0.0.1", f"-P{cluster.port}", "-usixfold")
    return subprocess.run([program, "--no-defaults", *source, *login, ""], capture_output=True, text=True)


def test_only_the_writer_has_a_redo_log(mysql) -> None:
    question = "SHOW GLOBAL STATUS LIKE 'Innodb_redo_log_enabled'"
    assert [_ask(each, question)[0][1] for each in (mysql.connect, _reader(mysql))] == ["ON", "OFF"]


def test_a_reader_has_no_binary_log(mysql) -> None:
    assert _ask(_reader(mysql), "SHOW BINARY LOG STATUS") == []
    with pytest.raises(pymysql.Error, match="not using binary logging"):
        _ask(_reader(mysql), "SHOW BINARY LOGS")


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "blocking", "blocked"),
    [
        ("b1", ["BEGIN", "SELECT * FROM b1"], "ALTER TABLE b1 ADD note text"),
        ("b2", ["LOCK TABLES b2 READ"], "UPDATE b2 SET id = 2"),
        ("b3", ["FLUSH TABLES WITH READ LOCK"], "UPDATE b3 SET id = 2"),
        ("b4", ["BEGIN", "SELECT * FROM b4 FOR SHARE"], "UPDATE b4 SET id = 2"),
        ("b5", ["HANDLER b5 OPEN"], "FLUSH TABLES b5"),
    ],
)
def test_a_reader_disconnects_only_the_client_that_blocks_replication(
    mysql, table, blocking, blocked
) -> None:
    mysql.must("sql", f"CREATE TABLE {table} (id int PRIMARY KEY) SELECT 1 AS id")
    assert mysql.unequal_readers() == []
    with _reader(mysql)() as blocker, _reader(mysql)() as bystander:
        bystander.execute("BEGIN")
        bystander.execute(f"SELECT count(*) FROM {table if 'UPDATE' in blocked else 'mysql.time_zone'}")
        for statement in blocking:
            blocker.execute(statement)
        _ask(mysql.connect, blocked)
        ((gtids,),) = _ask(mysql.connect, "SELECT @@gtid_executed")
        assert _ask(_reader(mysql), f"SELECT wait_for_executed_gtid_set('{gtids}', 100)") == [(0,)]
        with pytest.raises(pymysql.OperationalError):
            blocker.execute("SELECT 1")
        assert bystander.execute("SELECT 1").fetchall() == [(1,)]


@pytest.mark.long
def test_a_reader_that_cannot_apply_the_log_restarts(mysql) -> None:
    """The instance never disconnects root."""
    socket = mysql.folder.data_dir(_instance(mysql, "reader")["id"]) / "mysql/run/mysql.sock"
    with pymysql.connect(unix_socket=str(socket), user="root") as root:
        root.query("FLUSH TABLES WITH READ LOCK")
        _ask(mysql.connect, "CREATE TABLE late (id int PRIMARY KEY)")
        mysql.until(lambda: "has not applied" in _instance(mysql, "reader").get("fell_behind", ""))
    assert mysql.unequal_readers() == []


def test_a_reader_whose_replication_stops_restarts(mysql) -> None:
    _as_root(
        mysql, _instance(mysql, "writer")["id"], "SET sql_log_bin = 0", "CREATE TABLE main.unseen (id int)"
    )
    _ask(mysql.connect, "INSERT INTO unseen VALUES (1)")
    mysql.until(lambda: "main.unseen" in _instance(mysql, "reader").get("fell_behind", ""))
    assert mysql.unequal_readers() == []


def test_a_killed_writer_loses_nothing_and_copies_take_new_gtids(mysql) -> None:
    _ask(mysql.connect, "CREATE TABLE t (id int PRIMARY KEY)")
    _ask(mysql.connect, "INSERT INTO t VALUES (1)")
    early, uuid = datetime.now(UTC).isoformat(), _ask(mysql.connect, "SELECT @@server_uuid")
    old = _instance(mysql, "writer")["id"]
    pid = mysql.pids()[old]
    _ask(mysql.connect, "INSERT INTO t VALUES (2)")
    os.kill(pid, signal.SIGKILL)
    # The old engine may answer for a moment longer.
    mysql.until(lambda: _instance(mysql, "writer").get("id", old) != old)
    mysql.until(mysql.answers)
    assert _ask(mysql.connect, "SELECT * FROM t") == [(1,), (2,)]
    assert _ask(mysql.connect, "SELECT @@server_uuid") == uuid

    ((abandoned,),) = _ask(mysql.connect, "SELECT @@gtid_executed")
    undone_file = _ask(mysql.connect, "SHOW BINARY LOGS")[-1][0]
    assert "Disabled replication to earlier replicas" in mysql.must("backtrack", early)
    assert undone_file not in [each[0] for each in _ask(mysql.connect, "SHOW BINARY LOGS")]
    assert "purged required binary logs" in _read_binary_log(mysql, abandoned).stderr
    ((present,),) = _ask(mysql.connect, "SELECT @@gtid_executed")
    assert _read_binary_log(mysql, present).returncode == 0
    _ask(mysql.connect, "INSERT INTO t VALUES (3)")
    assert _ask(mysql.connect, "SELECT * FROM t") == [(1,), (3,)]
    assert _ask(mysql.connect, "SELECT @@server_uuid") != uuid
    assert mysql.unequal_readers() == []
    assert mysql.damage() == []


@pytest.mark.long
def test_a_clone_has_its_own_uuid_and_runs_no_events(mysql) -> None:
    _ask(mysql.connect, "CREATE EVENT yearly ON SCHEDULE EVERY 1 YEAR DO DO 1")
    disabled = json.loads(mysql.must("clone", "dev", "--json"))["disabled"]
    assert [each["name"] for each in disabled] == ["federated", "event_scheduler"]
    support = "SELECT support FROM information_schema.engines WHERE engine = 'FEDERATED'"
    assert [_ask(each, support) for each in (mysql.connect, mysql.writer_of("dev"))] == [
        [("YES",)],
        [("NO",)],
    ]
    (source,), (clone,) = (
        _ask(each, "SELECT @@server_uuid, @@event_scheduler")
        for each in (mysql.connect, mysql.writer_of("dev"))
    )
    assert (source[1], clone[1]) == ("ON", "OFF") and source[0] != clone[0]
    mysql.must("clusters", "delete", "dev")


@pytest.mark.long
def test_a_reader_continues_with_the_next_writer(mysql) -> None:
    _ask(mysql.connect, "CREATE TABLE f (id int PRIMARY KEY)")
    to = _instance(mysql, "reader")["id"]
    mysql.must("instances", "add")
    with mysql.instances_of()["db3"]() as session:
        mysql.must("failover", "--to", to)
        _ask(mysql.connect, "INSERT INTO f VALUES (1)")
        mysql.until(
            lambda: (
                session.execute("SHOW TABLES LIKE 'f'").fetchall()
                and session.execute("SELECT * FROM f").fetchall()
            )
        )
    mysql.must("instances", "remove", "db3")


@pytest.mark.long
def test_clients_of_a_writer_that_is_cut_off_lose_their_connections(mysql) -> None:
    others = mysql.agent_pids() + [pid for id, pid in mysql.pids().items() if not id.startswith("db")]
    with mysql.connect() as session:
        try:
            for pid in others:
                os.kill(pid, signal.SIGSTOP)
            with pytest.raises(pymysql.OperationalError, match="2013"):
                session.execute("CREATE TABLE never_answered (id int)")
        finally:
            for pid in others:
                os.kill(pid, signal.SIGCONT)
    mysql.until(mysql.answers)


@pytest.mark.long
def test_a_cluster_starts_without_its_default_user_and_database(tmp_path) -> None:
    mysql = Cluster(tmp_path, engine=EngineName.MYSQL)
    try:
        mysql.up("--readers", "1")
        mysql.must(
            "sql", "CREATE DATABASE shop; DROP DATABASE main; RENAME USER CURRENT_USER TO boss@'127.0.0.0/8'"
        )
        mysql.down()
        mysql.up()
        found = mysql.must("sql", "SELECT current_user(), database()")
        assert "boss@" in found and "shop" in found
    finally:
        mysql.down()
