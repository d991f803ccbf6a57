"""MySQL's gateway at the cluster endpoint of a real cluster."""

import datetime
import io
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from unittest.mock import patch

import botocore.session
import mysql.connector
import pymysql
import pytest
from pymysql.constants import CLIENT

from cluster.engine import EngineName
from endpoints.gateway.mysql.packets import Command, packet
from runtime.aws.signature import REGION, read_access_key
from runtime.programs import MYSQL
from tests.harness.dialects import version_under_test
from tests.harness.real_cluster import Cluster

_SCHEMA = """
CREATE DATABASE shop; CREATE TABLE shop.place (name text); INSERT INTO shop.place VALUES ('shop');
CREATE TABLE place (name text); INSERT INTO place VALUES ('main');
CREATE TABLE numbered (id serial, note text); CREATE TABLE acknowledged (who int, n int, id serial);
CREATE USER app IDENTIFIED BY 'secret'; GRANT ALL ON main.* TO app; CREATE ROLE clerk; GRANT clerk TO app;
CREATE USER strict IDENTIFIED BY 'secret' REQUIRE SSL;
CREATE PROCEDURE enter() BEGIN SET @tenant = 'a'; SET SESSION div_precision_increment = 9; END;
CREATE PROCEDURE scratch() CREATE TEMPORARY TABLE s (a int);
CREATE FUNCTION lock_it() RETURNS int RETURN GET_LOCK('inside', 0)
"""

_MOVES = {
    "SET NAMES latin1 COLLATE latin1_bin": "SELECT @@character_set_results, COLLATION('a')",
    "SET character_set_results = NULL": "SELECT @@character_set_results",
    "SET time_zone = '+03:00', sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES'": "SELECT @@time_zone, @@sql_mode",
    "SET autocommit = 0, long_query_time = 0.5, sql_mode = ''": "SELECT @@autocommit, @@long_query_time, @@sql_mode",
    "SET timestamp = 1000000000.5": "SELECT NOW(1)",
    "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE": "SELECT @@transaction_isolation",
    "SET ROLE clerk": "SELECT CURRENT_ROLE()",
    "USE information_schema": "SELECT DATABASE()",
    "PREPARE p FROM 'SELECT concat(name, ''!'') FROM place'": "EXECUTE p",
    "CALL enter()": "SELECT @tenant, 1 / 3",
    "INSERT INTO numbered VALUES ()": "SELECT LAST_INSERT_ID()",
    "DO GET_LOCK('gone', 0), RELEASE_LOCK('gone')": "SELECT 1",
    "CREATE TABLE lasting (a int)": "SELECT 1",
    "SELECT @i := -5, @u := ~0, @d := 1.50, @f := 1e0 / 3, @b := x'00ff27', @`a``b` := _latin1 x'fc', @n := NULL, @e := ''": (
        "SELECT @i, @u, CAST(@d AS CHAR), @d * 2, @f, @b, @`a``b`, COLLATION(@`a``b`), @n, @e"
    ),
}

_STAYS = [
    "CREATE TEMPORARY TABLE t (a int)",
    "CREATE TEMPORARY TABLE t (a int) ENGINE = BLACKHOLE",
    "CALL scratch()",
    "DO GET_LOCK('outside', 0)",
    "DO lock_it()",
    "LOCK TABLES place READ",
    "HANDLER place OPEN",
    "SET rand_seed1 = 1, rand_seed2 = 2",
    "SET @text = 'SELECT 1'; PREPARE p FROM @text",
]


class GatewayCluster(Cluster):
    """A MySQL cluster whose gateway serves the cluster endpoint."""

    def session(self, user="app", password="secret", **more):
        given = {"database": "main", "autocommit": True, "client_flag": CLIENT.MULTI_STATEMENTS, **more}
        return pymysql.connect(host="127.0.0.1", port=self.port, user=user, password=password, **given)

    def admin(self, text):
        with self.session("sixfold", "") as session:
            return ask(session, text)

    def program(self, name, *words, stdin=b""):
        where = ["--no-defaults", "-h127.0.0.1", f"-P{self.port}"]
        words = [MYSQL.installed / "bin" / name, *where, *words]
        return subprocess.run(words, input=stdin, capture_output=True, timeout=100)

    def counts(self):
        return self.status()["gateway"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = GatewayCluster(tmp_path_factory.mktemp("mysql-gateway"), engine="mysql")
    try:
        made.up("--gateway", "--readers", "1")
        made.admin(_SCHEMA)
        yield made
    finally:
        made.down()


def ask(session, text):
    with session.cursor() as cursor:
        cursor.execute(text)
        rows = cursor.fetchall()
        while cursor.nextset():
            continue
        return list(rows)


def has_ended(session):
    with suppress(pymysql.OperationalError, pymysql.InterfaceError):
        ask(session, "DO 1")
        return False
    return True


class Statement:
    """A prepared statement with one parameter and one column. Like MySQL's C library, it sends the type only once."""

    def __init__(self, session, text):
        self._session, self._types = session, b"\x01\x01\0"
        self._id = self._send(Command.PREPARE, text.encode(), 5)[0][1:5]

    def run(self, number):
        types, self._types = self._types, b"\0"
        return self._send(Command.EXECUTE, self._id + b"\0\1\0\0\0\0" + types + bytes([number]), 5)[3][3:]

    def _send(self, command, argument, packets):
        self._session._execute_command(command, argument)
        return [self._session._read_packet().get_all_data() for _ in range(packets)]


@pytest.mark.skipif(version_under_test(EngineName.MYSQL) == "8.0", reason="FLUSH PRIVILEGES needs RELOAD")
@pytest.mark.long
def test_the_writer_decides_each_login(cluster):
    for tls in ({"ssl_disabled": True}, {"ssl": {"check_hostname": False}}):
        cluster.admin("FLUSH PRIVILEGES")  # the server forgets the passwords that it has seen
        for _ in range(2):
            with cluster.session(**tls) as session:
                assert ask(session, "SELECT CURRENT_USER()") == [("app@%",)]
        for user, password in [("app", "wrong"), ("app", ""), *((f"nobody{n}", "x") for n in range(6))]:
            with pytest.raises(
                pymysql.OperationalError, match=r"1045|1524"
            ):  # the second: MySQL's decoy method
                cluster.session(user, password, **tls)
    cluster.session("strict", database=None, ssl={"check_hostname": False}).close()
    with pytest.raises(pymysql.OperationalError, match="1045"):
        cluster.session("strict", database=None, ssl_disabled=True)


@pytest.mark.long
def test_mysqls_programs_work(cluster, tmp_path):
    (tmp_path / "rows").write_text("".join(f"{n}\n" for n in range(100_000)))
    script = f"CREATE TABLE l (a int PRIMARY KEY); LOAD DATA LOCAL INFILE '{tmp_path}/rows' INTO TABLE l"
    login = ("-uapp", "-psecret", "main")
    assert cluster.program("mysql", "--local-infile", "--compress", *login, "-e", script).returncode == 0
    options = ("--single-transaction", "--set-gtid-purged=OFF")
    dump = cluster.program("mysqldump", "-usixfold", *options, "main", "l").stdout
    assert cluster.program("mysql", "-usixfold", "shop", stdin=dump).returncode == 0
    assert cluster.admin("SELECT count(*) FROM shop.l") == [(100_000,)]
    assert b"Uptime" in cluster.program("mysqladmin", "-usixfold", "status").stdout
    log = cluster.admin("SHOW BINARY LOG STATUS")[0][0]
    assert b"CREATE TABLE" in cluster.program("mysqlbinlog", "-usixfold", "-R", log).stdout


@pytest.mark.long
def test_connector_prepares_resets_and_changes_the_user(cluster):
    place = {"host": "127.0.0.1", "port": cluster.port, "use_pure": True}
    with mysql.connector.connect(user="sixfold", database="main", **place) as session:
        with session.cursor(prepared=True) as cursor:
            cursor.execute("SELECT length(?)", [io.BytesIO(bytes(300_000))])
            assert cursor.fetchall() == [(300_000,)]
        session.cmd_reset_connection()
        session.cmd_change_user("app", "secret", "main")
        with session.cursor() as cursor:
            cursor.execute("SELECT CURRENT_USER()")
            assert cursor.fetchall() == [("app@%",)]


@pytest.mark.parametrize("size", [0xFFFFFF - 12, 0xFFFFFF - 10, 0xFFFFFF - 4, 20 << 20])
@pytest.mark.long
def test_packets_above_16_mb_pass(cluster, size):
    with cluster.session() as session:
        assert ask(session, f"SELECT '{'a' * size}'") == [("a" * size,)]
        assert ask(session, "SELECT 1") == [(1,)]


@pytest.mark.long
def test_kill_takes_the_id_of_the_greeting(cluster):
    with cluster.session() as victim, cluster.session() as other, ThreadPoolExecutor() as pool:
        sleeping = pool.submit(ask, victim, "SELECT SLEEP(300)")
        cluster.until(
            lambda: ask(other, "SELECT 1 FROM performance_schema.processlist WHERE state = 'User sleep'")
        )
        unauthenticated = cluster.session("strict", database=None, ssl={"check_hostname": False})
        with unauthenticated, pytest.raises(pymysql.OperationalError, match="1095"):
            ask(unauthenticated, f"KILL QUERY {victim.thread_id()}")
        ask(other, f"KILL QUERY {victim.thread_id()}")
        assert sleeping.result() == [(1,)]
        with cluster.session() as fresh:
            ask(other, f"KILL {fresh.thread_id()}")
            assert has_ended(fresh)


@pytest.mark.long
def test_garbage_and_half_packets_end_only_their_own_connection(cluster):
    def is_closed(connection):
        with suppress(ConnectionResetError):
            while connection.recv(4096):
                continue
        return True

    with ExitStack() as stack:
        bystander, waiting = stack.enter_context(cluster.session()), []
        for data in (
            b"",
            b"\xff\xff\xff\x01",
            b"GET / HTTP/1.1\r\n\r\n",
            packet(b"abc", 1),
            b"\x40\0\0\x01ab",
        ):
            waiting.append(stack.enter_context(socket.create_connection(("127.0.0.1", cluster.port), 100)))
            waiting[-1].sendall(data)
        for data in (b"\x40\0\0\0\x03SEL", packet(b"\x03DO 1", 7), bytes(4)):
            session = stack.enter_context(cluster.session(ssl_disabled=True))
            waiting.append(session._sock)
            session._sock.settimeout(100)
            session._sock.sendall(data)
        assert ask(bystander, "SELECT 1") == [(1,)]
        assert all(map(is_closed, waiting))


@pytest.mark.timeout(300)
def test_a_switchover_takes_the_state_along_or_ends_the_session(cluster):
    cluster.until(lambda: not cluster.unequal_readers())
    with ExitStack() as stack:
        sessions = {text: stack.enter_context(cluster.session()) for text in (*_MOVES, *_STAYS)}
        for text, session in sessions.items():
            ask(session, text)
        before = {text: ask(sessions[text], question) for text, question in _MOVES.items()}
        preparing, chosen, counting = (stack.enter_context(cluster.session("sixfold", "")) for _ in range(3))
        in_main = Statement(preparing, "SELECT concat(name, ?) FROM place")
        preparing.select_db("shop")
        in_shop = Statement(preparing, "SELECT concat(name, ?) FROM place")
        assert (in_main.run(1), in_shop.run(2)) == (b"main1", b"shop2")
        ask(chosen, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY")
        ask(counting, "INSERT INTO numbered VALUES (), ()")
        ended = cluster.counts()["ended"]

        cluster.must("failover")

        assert {text: ask(sessions[text], question) for text, question in _MOVES.items()} == before
        assert (in_main.run(3), in_shop.run(4)) == (b"main3", b"shop4")
        own = "FROM performance_schema.events_transactions_current WHERE thread_id = ps_current_thread_id()"
        ask(chosen, "BEGIN")
        assert ask(chosen, f"SELECT isolation_level, access_mode {own}") == [("READ COMMITTED", "READ ONLY")]
        with pytest.raises(pymysql.OperationalError, match="counts and warnings are lost"):
            ask(counting, "SELECT ROW_COUNT()")
        assert not has_ended(counting)
        assert [text for text in _STAYS if not has_ended(sessions[text])] == []
        cluster.until(lambda: cluster.counts()["ended"] == ended + len(_STAYS))


@pytest.mark.long
def test_a_switchover_costs_busy_clients_no_error(cluster):
    def insert(who):
        with cluster.session(autocommit=bool(who % 2)) as session:
            ask(session, f"SET @who = {who}")
            for n in count():
                if stopping.is_set():
                    return [(who, each) for each in range(n)]
                ask(session, f"INSERT INTO acknowledged (who, n) VALUES (@who, {n})")
                assert ask(session, "SELECT ROW_COUNT()") == [(1,)]
                session.commit()

    cluster.until(lambda: not cluster.unequal_readers())
    stopping = threading.Event()
    with ThreadPoolExecutor(4) as pool:
        clients = [pool.submit(insert, who) for who in range(4)]
        try:
            cluster.until(lambda: len(cluster.admin("SELECT DISTINCT who FROM acknowledged")) == 4)
            cluster.must("failover")
        finally:
            stopping.set()
    acknowledged = [row for each in clients for row in each.result()]
    assert cluster.admin("SELECT who, n FROM acknowledged ORDER BY 1, 2") == acknowledged


@pytest.mark.long
def test_only_a_session_with_captured_state_survives_a_killed_writer(cluster):
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        fresh, known, locking, halfway, waiting = (stack.enter_context(cluster.session()) for _ in range(5))
        [(id,)] = ask(known, "SELECT CONNECTION_ID(); SET @id = CONNECTION_ID()")
        last = f"SELECT sql_text FROM performance_schema.events_statements_history WHERE thread_id = ps_thread_id({id})"
        cluster.until(lambda: "SET_VAR" in str(cluster.admin(last)))  # the last of the gateway's queries
        ask(halfway, "BEGIN; INSERT INTO numbered (note) VALUES ('first')")
        unknown = pool.submit(ask, waiting, "INSERT INTO numbered (note) VALUES (SLEEP(300))")
        cluster.until(
            lambda: cluster.admin("SELECT 1 FROM performance_schema.processlist WHERE state = 'User sleep'")
        )
        ask(locking, "DO lock_it()")

        cluster.kill(writer := cluster.status()["writer"])
        cluster.start(writer)

        for text in ("INSERT INTO numbered (note) VALUES ('second')", "COMMIT"):
            with pytest.raises((pymysql.OperationalError, pymysql.InterfaceError)):
                ask(halfway, text)
        with pytest.raises(pymysql.OperationalError, match="2013"):
            unknown.result()
        assert has_ended(locking)
        assert ask(known, "SELECT @id") == [(id,)]
        assert ask(fresh, "SELECT count(note) FROM numbered") == [(0,)]


@pytest.mark.long
def test_a_frozen_writer_keeps_no_session_waiting(cluster):
    cluster.until(lambda: not cluster.unequal_readers())
    with cluster.session() as fresh, cluster.session() as writing:
        cluster.pause(writer := cluster.status()["writer"])
        try:
            with pytest.raises(pymysql.OperationalError, match="2013"):
                ask(writing, "INSERT INTO numbered VALUES ()")
            cluster.until(lambda: cluster.status()["writer"] != writer)
            assert ask(fresh, "SELECT @@read_only") == [(0,)]
        finally:
            cluster.resume(writer)


@pytest.mark.long
def test_a_token_opens_only_a_marked_account(cluster):
    keys = read_access_key(cluster.folder.path / "api/credentials")
    rds = botocore.session.get_session().create_client(
        "rds",
        REGION,
        endpoint_url=f"http://{cluster.spec().process('api').address}",
        aws_access_key_id=keys.id,
        aws_secret_access_key=keys.secret,
    )

    def token(user="jane", port=cluster.port):
        return rds.generate_db_auth_token("127.0.0.1", port, user)

    def admits(password, user="jane", **tls):
        try:
            cluster.session(
                user, password, database=None, **tls or {"ssl": {"check_hostname": False}}
            ).close()
        except pymysql.OperationalError as error:
            assert error.args[0] == 1045  # noqa: PT017
            return False
        return True

    cluster.admin("CREATE USER jane IDENTIFIED WITH AWSAuthenticationPlugin AS 'RDS'")
    assert not admits(token())
    rds.modify_db_cluster(DBClusterIdentifier="main", EnableIAMDatabaseAuthentication=True)
    cluster.until(lambda: admits(token()))
    before = datetime.datetime.now(datetime.UTC) - datetime.timedelta(minutes=16)
    with patch("botocore.auth.get_current_datetime", return_value=before):
        old = token()
    wrong = ("", "RDS", old, token("app"), token(port=cluster.port + 500), token()[:-1] + "x")
    assert [each for each in wrong if admits(each)] == []
    assert not admits(token("app"), "app") and not admits(token("sixfold"), "sixfold")
    for method in ("caching_sha2_password", "mysql_clear_password"):
        words = ("-ujane", f"-p{token()}", "--enable-cleartext-plugin", f"--default-auth={method}")
        assert b"jane@%" in cluster.program("mysql", *words, "-e", "SELECT CURRENT_USER()").stdout
    assert "X-Amz-Signature" not in "".join(cluster.logs().values())


@pytest.mark.long
def test_a_session_outlives_a_pause_and_only_a_login_or_a_statement_wakes(cluster):
    def is_paused():
        return cluster.status()["paused"]

    with cluster.session() as session:
        ask(session, "SET @kept = 7")
        cluster.must("clusters", "set", "--min-acu", "0", "--pause-after", "2s", "--quiet-clients", "probe")
        cluster.until(is_paused)
        session.ping(reconnect=False)
        with socket.create_connection(("127.0.0.1", cluster.port)) as bare:
            assert b"8.4" in bare.recv(100)
        with pytest.raises(pymysql.OperationalError, match="not to resume"):
            cluster.session(program_name="probe")
        assert is_paused()
        assert ask(session, "SELECT @kept") == [(7,)]
    cluster.until(is_paused)
    assert cluster.admin("SELECT 1") == [(1,)]
    cluster.must("clusters", "set", "--min-acu", "0.5", "--gateway")  # the other tests need no auto-pause
