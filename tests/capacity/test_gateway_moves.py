"""The session state that PostgreSQL's gateway moves to the next writer, and the traffic that it passes through."""

import asyncio
import os
import re
import resource
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import asyncpg
import botocore.session
import psycopg
import pytest

from db_instance.engines.listening import is_free
from endpoints.gateway.postgres.messages import HEAD, SYNC, message, parse
from endpoints.gateway.postgres.state import state_of
from proto import clusters_pb2
from runtime.aws.signature import KEY_FILE, read_access_key
from runtime.programs import POSTGRES
from tests.capacity.gateway_tools import GatewayCluster, RawClient, pid_of, value
from tests.harness.ports import free_ports
from tests.harness.tools import lacks

pytestmark = pytest.mark.long

_SCHEMA = """
CREATE ROLE clerk; CREATE ROLE guest LOGIN; CREATE SCHEMA shop; GRANT USAGE ON SCHEMA shop TO clerk;
CREATE TABLE numbered (id serial, note text); CREATE SEQUENCE other START 50; CREATE TABLE acknowledged (who int, n int);
CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql RETURN set_config('in_function.tenant', t, false);
CREATE FUNCTION compute(t text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN set_config('x' || '.' || t, t, false); END $$;
CREATE FUNCTION lock_it() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(5)';
CREATE FUNCTION scratch() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE TEMP TABLE s (); END'
"""

_MOVES = {
    "SET search_path = shop, public": ("SHOW search_path", "shop, public"),
    "SET statement_timeout = '77s'": ("SHOW statement_timeout", "77s"),
    "BEGIN; SET work_mem = '9MB'; ROLLBACK": ("SHOW work_mem", "4MB"),
    "SET client_encoding = LATIN1; SET app.name = 'x'": (
        "SELECT chr(252) || current_setting('app.name')",
        "üx",
    ),
    "SELECT enter('a')": ("SHOW in_function.tenant", "a"),
    "SET ROLE clerk": ("SELECT current_user || ' ' || session_user", "clerk sixfold"),
    "SET SESSION AUTHORIZATION clerk": ("SELECT current_user || ' ' || session_user", "clerk clerk"),
    "PREPARE p AS SELECT 5": ("EXECUTE p", 5),
    "PREPARE typed AS SELECT NULL::numbered": ("SHOW search_path", '"$user", public'),
    "SET default_transaction_isolation = serializable": ("SHOW transaction_isolation", "serializable"),
    "SELECT nextval('other'); INSERT INTO numbered DEFAULT VALUES": (
        "SELECT lastval() || ' ' || currval('other')",
        "1 50",
    ),
    "CREATE TEMP TABLE gone (); DROP TABLE gone": ("SELECT 1", 1),
}

_STAYS = [
    "SELECT compute('b')",
    "SELECT lock_it()",
    "SELECT scratch()",
    "LISTEN news",
    "SELECT setseed(0.5)",
    "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
    "PREPARE q AS SELECT 1; INSERT INTO acknowledged VALUES (-1, 0)",
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = GatewayCluster(tmp_path_factory.mktemp("gateway-moves"))
    try:
        cluster.up("--readers", "1")
        cluster.direct(_SCHEMA)
        yield cluster
    finally:
        cluster.down()


def _fail_over(cluster):
    cluster.until(lambda: cluster.run("failover").returncode == 0)


def test_a_session_moves_with_all_its_state_or_is_closed(cluster):
    with ExitStack() as stack:
        sessions = {each: stack.enter_context(cluster.session()) for each in [*_MOVES, *_STAYS]}
        for statement, session in sessions.items():
            session.execute(statement)
        guest = stack.enter_context(cluster.session(user="guest"))
        guest.execute("SELECT set_config(%s, %s, false)", ["from.parameter", "c"], prepare=True)
        cluster.direct("SELECT nextval('other')")
        _fail_over(cluster)
        assert {each: value(sessions[each], _MOVES[each][0]) for each in _MOVES} == {
            each: wanted for each, (_, wanted) in _MOVES.items()
        }
        assert value(guest, "SELECT current_setting('from.' || 'parameter')") == "c"
        guest.execute("SELECT set_config(%s, %s, false)", ["from.parameter", "d"], prepare=True)
        for statement in _STAYS:
            with pytest.raises(psycopg.errors.ConnectionFailure):
                sessions[statement].execute("SELECT 1")
    assert cluster.direct("SELECT nextval('other') > 51") == [(True,)]


async def test_prepared_statements_that_name_other_things_move(cluster):
    session = await asyncpg.connect(
        host="127.0.0.1", port=cluster.gateway_port, user="sixfold", database="main"
    )
    await session.execute("PREPARE mine AS SELECT 1")
    assert await session.fetchval("EXECUTE mine") == 1
    async with session.transaction():
        await session.execute("DECLARE c CURSOR FOR SELECT 2")
        assert await session.fetchval("FETCH c") == 2
    _fail_over(cluster)
    assert await session.fetchval("EXECUTE mine") == 1
    async with session.transaction():
        await session.execute("DECLARE c CURSOR FOR SELECT 3")
        assert await session.fetchval("FETCH c") == 3
    await session.close()


def test_restoring_currval_leaves_the_sequence_alone(cluster):
    cluster.direct("CREATE SEQUENCE cached CACHE 10; GRANT USAGE ON cached TO guest")
    with cluster.session(user="guest") as session:
        assert value(session, "SELECT nextval('cached')") == 1
        _fail_over(cluster)
        [(taken,)] = cluster.direct("SELECT nextval('cached')")
        with session.transaction():
            assert value(session, "SELECT currval('cached')") == 1
            assert value(session, "SELECT nextval('cached')") == taken + 10


def test_no_custom_setting_escapes_while_others_write(cluster):
    def write():
        with cluster.session() as session:
            while not stop.is_set():
                session.execute("INSERT INTO acknowledged VALUES (-1, 0)")

    stop, ask = threading.Event(), "SELECT sixfold_session_state('a.b', '')"
    with ThreadPoolExecutor() as pool, cluster.session(user="guest") as session:
        writers = [pool.submit(write) for _ in range(4)]
        try:
            session.execute("SET a.b = 1")
            for number in range(150):
                assert not state_of(value(session, ask).encode(), "guest").pin
                session.execute("SELECT compute(%s)", [f"n{number}"])
                assert "custom setting" in state_of(value(session, ask).encode(), "guest").pin
                session.execute(f"RESET x.n{number}")
        finally:
            stop.set()
    assert [each.exception() for each in writers] == [None] * 4


def test_half_a_message_is_waited_for_within_a_bound(cluster):
    port = cluster.gateway_port
    with RawClient(port, b"\0\0") as early, RawClient(port) as small, RawClient(port) as large:
        for client, length in ((small, 100), (large, 2**29)):
            client.answer()
            client.socket.sendall(HEAD.pack(ord("Q"), length) + b"SELECT")
        assert early.answer() == ["closed"]
        assert small.answer() == large.answer() == ["08P01", "closed"]


def test_a_statement_that_waits_for_a_writer_can_be_cancelled(cluster):
    with cluster.session() as session, ThreadPoolExecutor() as pool:
        cluster.until_asked(pid_of(session))
        pids, writer = cluster.pids(), cluster.writer()
        frozen = [*cluster.agent_pids(), pids["control"]]
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
        try:
            cluster.kill_at_once([pids[writer]])
            cluster.until(lambda: cluster.metric("parked"))
            waiting = pool.submit(session.execute, "INSERT INTO acknowledged VALUES (-2, 0)")
            cluster.until(lambda: session.cancel_safe() or waiting.done())
            assert isinstance(waiting.exception(), psycopg.errors.QueryCanceled)
        finally:
            for pid in frozen:
                os.kill(pid, signal.SIGCONT)
        assert value(session, "SELECT count(*) FROM acknowledged WHERE who = -2") == 0


def test_state_queries_disturb_neither_the_unnamed_statement_nor_notifications(cluster):
    use = message(b"B", bytes(8)) + message(b"E", bytes(5)) + SYNC
    with RawClient(cluster.gateway_port) as client, cluster.session() as listener:
        client.answer()
        pid = int(client.query("SELECT pg_backend_pid()")[0])
        assert client.send(parse(b"", b"SELECT 8") + SYNC) == ["I"]
        cluster.until_asked(pid)
        assert client.send(use) == ["8", "SELECT 1", "I"]
        listener.execute("LISTEN news")
        cluster.until_asked(pid_of(listener))
        cluster.direct("NOTIFY news, 'hello'")
        assert [each.payload for each in listener.notifies(stop_after=1)] == ["hello"]
        _fail_over(cluster)
        assert client.send(use) == ["8", "SELECT 1", "I"]


def test_a_switchover_under_load_costs_no_error(cluster):
    stop = threading.Event()

    def with_psycopg(who):
        with cluster.session(autocommit=who % 2) as session:
            count = 0
            while not stop.wait(0.01):
                session.execute("INSERT INTO acknowledged VALUES (%s, %s)", [who, count := count + 1])
                session.commit()
            return count

    async def with_asyncpg(who):
        session = await asyncpg.connect(
            host="127.0.0.1", port=cluster.gateway_port, user="sixfold", database="main"
        )
        count = 0
        while not stop.wait(0.01):
            await session.execute("INSERT INTO acknowledged VALUES ($1, $2)", who, count := count + 1)
        await session.close()
        return count

    with ThreadPoolExecutor() as pool:
        runs = [
            pool.submit(with_psycopg, 0),
            pool.submit(with_psycopg, 1),
            pool.submit(asyncio.run, with_asyncpg(2)),
        ]
        try:
            _fail_over(cluster)
            _fail_over(cluster)
        finally:
            stop.set()
    stored = cluster.direct(
        "SELECT count(*), count(DISTINCT n) FROM acknowledged WHERE who >= 0 GROUP BY who ORDER BY who"
    )
    assert stored == [(each.result(), each.result()) for each in runs]


@pytest.mark.skipif(lacks("pgbouncer"), reason="needs pgbouncer")
def test_pgbouncer_with_the_documented_settings(cluster, tmp_path):
    page, port = (Path(__file__).parents[2] / "docs/guides/gateway.md").read_text(), free_ports(1)
    cluster.must("security", "rotate-passwords")
    password = cluster.folder.password_file.read_text().strip()
    settings = re.search(r"```ini\n(.*?)```", page, re.DOTALL)[1].replace(
        "5440", f"{cluster.gateway_port} user=sixfold password='{password}'"
    )
    settings += f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
    (file := tmp_path / "pgbouncer.ini").write_text(settings + "user = nobody\n" * (os.geteuid() == 0))
    cluster.direct("CREATE TABLE bounced (n int)")
    with subprocess.Popen(["pgbouncer", "--quiet", file]) as bouncer, ThreadPoolExecutor() as pool:
        try:
            cluster.until(lambda: not is_free("127.0.0.1", port))
            with cluster.session(port=port, prepare_threshold=None) as session:
                failing, count = pool.submit(_fail_over, cluster), 0
                while not failing.done():
                    count += session.execute("INSERT INTO bounced VALUES (1)").rowcount
                assert value(session, "SELECT count(*) FROM bounced") == count > 0
                failing.result()
        finally:
            bouncer.terminate()


def test_a_statement_that_no_longer_fits_fails_only_when_it_is_used(cluster):
    cluster.direct("CREATE TABLE grows (a int)")
    with cluster.session() as session:
        session.execute("SELECT * FROM grows", prepare=True)
        _fail_over(cluster)  # so the gateway knows its columns
        cluster.direct("ALTER TABLE grows ADD b int")
        _fail_over(cluster)
        assert value(session, "SELECT 1") == 1
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="must not change result type"):
            session.execute("SELECT * FROM grows", prepare=True)
        cluster.direct("ALTER TABLE grows DROP b")
        _fail_over(cluster)
        assert session.execute("SELECT * FROM grows", prepare=True).fetchall() == []


async def test_a_driver_prepares_a_stale_statement_again(cluster):
    cluster.direct("CREATE TABLE widens AS SELECT 1 AS a")
    session = await asyncpg.connect(
        host="127.0.0.1", port=cluster.gateway_port, user="sixfold", database="main"
    )
    assert tuple(await session.fetchrow("SELECT * FROM widens")) == (1,)
    cluster.direct("ALTER TABLE widens ADD b int DEFAULT 2")
    _fail_over(cluster)
    assert tuple(await session.fetchrow("SELECT * FROM widens")) == (1, 2)
    await session.close()


async def test_columns_that_have_changed_places_keep_their_values(cluster):
    cluster.direct("CREATE TABLE accounts AS SELECT 10 AS debit, 999 AS credit")
    session = await asyncpg.connect(
        host="127.0.0.1", port=cluster.gateway_port, user="sixfold", database="main"
    )
    before = dict(await session.fetchrow("TABLE accounts"))
    _fail_over(cluster)  # so the gateway knows its columns
    cluster.direct("ALTER TABLE accounts DROP debit, ADD debit int DEFAULT 10")
    assert dict(await session.fetchrow("TABLE accounts")) == before
    await session.close()


def test_a_terminated_session_stays_terminated(cluster):
    with cluster.session() as session:
        cluster.until_asked(pid := pid_of(session))
        cluster.direct("SELECT pg_terminate_backend(%s, 60000)", [pid])
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT 1")


def _cancels(cluster, session):
    with ThreadPoolExecutor() as pool:
        sleeping = pool.submit(session.execute, "SELECT pg_sleep(100)")
        cluster.until(lambda: cluster.direct("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        session.cancel_safe()
        return isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)


def test_connections_to_a_frozen_writer_are_closed(cluster):
    with cluster.session() as idle, RawClient(cluster.gateway_port) as busy:
        busy.answer()
        cluster.until_asked(pid_of(idle))
        cluster.pause(frozen := cluster.writer())
        try:
            assert busy.query("INSERT INTO acknowledged VALUES (-3, 0)") == ["08007", "closed"]
            assert value(idle, "SELECT pg_is_in_recovery()") is False
        finally:
            cluster.resume(frozen)
        assert _cancels(cluster, idle)


def test_copy_large_messages_and_replication_pass(cluster, tmp_path):
    with cluster.session() as session:
        session.execute("CREATE TABLE copied (n int, note text)")
        with session.cursor().copy("COPY copied FROM STDIN") as copy:
            for number in range(20_000):
                copy.write_row((number, "x" * 100))
        assert len(session.execute("SELECT * FROM copied").fetchall()) == 20_000
        assert session.execute("SELECT %s::text", [large := "Z\1" * 3_000_000]).fetchone() == (large,)
        cluster.until_asked(pid_of(session))
    place = ["--host", "127.0.0.1", "--port", str(cluster.gateway_port), "--username", "sixfold"]
    programs = POSTGRES.installed / "bin"
    dump = subprocess.run([programs / "pg_dump", *place, "main"], capture_output=True, text=True, check=True)
    assert dump.stdout.count("x" * 100) == 20_000
    subprocess.run(
        [programs / "pg_basebackup", *place, "--checkpoint=fast", "--no-sync", "-D", tmp_path / "copy"],
        check=True,
    )


def test_many_more_idle_clients_than_connections(cluster):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as stack:
        clients = []
        for _ in range(20):
            batch = [stack.enter_context(RawClient(cluster.gateway_port)) for _ in range(100)]
            assert [each.answer() for each in batch] == [["I"]] * 100
            clients += batch
        assert cluster.metric("parked") >= 1_500
        assert [each.query("SELECT 1") for each in clients[::20]] == [["1", "SELECT 1", "I"]] * 100


def _log_in(cluster, **more):
    return cluster.session(**{"user": "boss", "password": "it's a secret", **more})


def _is_refused(cluster, words, **more):
    try:
        _log_in(cluster, **more).close()
    except psycopg.OperationalError as error:
        return words in str(error)
    return False


@pytest.fixture
def secured(tmp_path):
    """A cluster with a master user and TLS. It is not shared, because its test changes who may log in."""
    cluster = GatewayCluster(tmp_path)
    try:
        cluster.up("--readers", "1")
        cluster.change(user="boss", password="it's a secret")
        cluster.until(
            lambda: _is_refused(
                cluster, "password authentication failed", password="wrong", sslmode="require"
            )
        )
        cluster.until(lambda: not _is_refused(cluster, "failed"))
        yield cluster
    finally:
        cluster.down()


def test_scram_and_tls_outlive_a_failover_and_a_token_passes_through(secured):
    cluster = secured
    with (
        _log_in(cluster, sslmode="disable") as plain,
        _log_in(cluster, channel_binding="require") as bound,
        _log_in(cluster, sslmode="require", sslnegotiation="direct") as direct,
    ):
        _fail_over(cluster)
        has_tls = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
        assert [value(each, has_tls) for each in (plain, bound, direct)] == [False, True, True]
        assert _cancels(cluster, bound)
    _check_a_token_passes_through(cluster)
    cluster.change(settings=clusters_pb2.ChangeClusterRequest.Settings(all={"rds.force_ssl": "1"}))
    cluster.until(lambda: _is_refused(cluster, "pg_hba.conf rejects", sslmode="disable"))


def _check_a_token_passes_through(cluster):
    cluster.change(tokens=True)
    cluster.until(
        lambda: cluster.direct(
            "SELECT 1 FROM pg_hba_file_rules WHERE auth_method = 'ldap' AND to_regrole('rds_iam') > 0"
        )
    )
    cluster.direct("CREATE USER tom IN ROLE rds_iam")
    keys = read_access_key(cluster.folder.data_dir("api") / KEY_FILE)
    signer = botocore.session.get_session().create_client(
        "rds",
        "us-west-2",
        endpoint_url=f"http://127.0.0.1:{cluster.port + 17}",
        aws_access_key_id=keys.id,
        aws_secret_access_key=keys.secret,
    )
    with cluster.session(
        user="tom", password=signer.generate_db_auth_token("127.0.0.1", cluster.port, "tom")
    ) as tom:
        assert value(tom, "SELECT current_user") == "tom" and cluster.metric("pinned") == 1
    with pytest.raises(psycopg.OperationalError, match="LDAP authentication failed"):
        cluster.session(user="tom", password="wrong", sslmode="require")


def test_a_cluster_with_its_own_rules_passes_through(tmp_path):
    (rules := tmp_path / "rules").write_text(
        "local all all trust\nhost all plain all password\nhostssl all bound all scram-sha-256\nhost all sixfold all trust\n"
    )
    cluster = GatewayCluster(tmp_path)
    try:
        cluster.up("--set", f"hba_file={rules}", "--set", "ssl=on")
        cluster.direct("CREATE USER plain PASSWORD 'p'; CREATE USER bound PASSWORD 'b'")
        with (
            cluster.session(user="plain", password="p", sslmode="disable") as plain,
            cluster.session(user="bound", password="b", channel_binding="require"),
        ):
            assert cluster.metric("pinned") == 2
            assert _cancels(cluster, plain)
    finally:
        cluster.down()
