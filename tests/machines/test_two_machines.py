"""Certificates, the gateway, auto-pause, history and imports on two machines. Each engine has one deployment."""

import json
import ssl
from contextlib import closing
from datetime import UTC, datetime

import psycopg
import pymysql
import pytest

from cluster.engine import EngineName
from cluster.routing.ports import GATEWAY_PORT
from runtime.network.addresses import host_and_port
from runtime.tls.certificates import bootstrap_ca
from sixfold.engines import CLIENTS
from tests.harness import mysql_dialect
from tests.harness.hosts import SQL_PORT, hosts, needs_root, poll_until
from tests.harness.joining import grow
from volume.limits import MIB

pytestmark = [needs_root, pytest.mark.long]

_ROW_BYTES = 20 * MIB
"""This is more than one packet of MySQL's protocol."""


@pytest.fixture(scope="module", params=list(EngineName))
def deployment(request, tmp_path_factory):
    """Yield the engine, both hosts and the password."""
    logical = ("--set", "wal_level=logical") if request.param is EngineName.POSTGRES else ()
    with hosts(2, tmp_path_factory.mktemp("logs")) as (a, b):
        yield (
            request.param,
            a,
            b,
            grow([a, b], "--engine", request.param, "--base-port", str(SQL_PORT), *logical),
        )


with_postgres = pytest.mark.parametrize("deployment", [EngineName.POSTGRES], indirect=True)


def _ask(engine, host, port, password, authority, statement):
    """The first row, over a connection that checks the certificate and its host. None if there is no connection."""
    login = {"host": host, "port": port, "user": "sixfold", "password": password, "connect_timeout": 5}
    try:
        if engine == "mysql":
            connection = pymysql.connect(**login, ssl=ssl.create_default_context(cafile=authority))
        else:
            connection = psycopg.connect(**login, dbname="main", sslmode="verify-full", sslrootcert=authority)
    except (pymysql.OperationalError, psycopg.OperationalError):
        return None
    with connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()


def test_clients_and_readers_verify_the_engine(deployment, tmp_path):
    engine, a, b, password = deployment
    bootstrap_ca(foreign := tmp_path / "foreign", "m1", [])
    ours = str(a.folder / "tls/authority.crt")
    for host in (b, a):  # the writer has started before b joined
        poll_until(
            lambda: _ask(engine, host.address, SQL_PORT, password, ours, "SELECT 1"),  # noqa: B023
            "a login",
            60,
        )
    assert not _ask(engine, a.address, SQL_PORT, password, str(foreign / "authority.crt"), "SELECT 1")
    checking = {
        "postgres": "SELECT 1 FROM pg_stat_wal_receiver WHERE conninfo LIKE '%sslmode=verify-ca%'",
        "mysql": "SELECT 1 FROM performance_schema.replication_connection_configuration"
        " JOIN performance_schema.replication_connection_status USING (channel_name)"
        " WHERE ssl_ca_file LIKE '%authority.crt' AND service_state = 'ON'",
    }[engine]
    poll_until(lambda: _ask(engine, b.address, SQL_PORT + 1, password, ours, checking), "a reader", 60)

    (foreign / "authority.crt").write_text((a.folder / "tls/authority.crt").read_text())
    refused = b.run("status", "--control", a.address, env={"SIXFOLD_TLS": str(foreign)})
    assert "our certificate is not from its deployment" in refused.stderr
    assert "accepts only TLS" in b.run("status", "--control", a.address).stderr
    poll_until(
        lambda: "its certificate is not from this deployment" in a.must("security", "audit"),
        "the refusal's line",
        30,
    )
    assert not a.status()["accepts_plain"]
    a.must("security", "certificate", "--out", str(b.folder / "tls"), "m2")
    assert b.status()["writer"]


def _count(host, table, cluster="main"):
    printed = host.must("sql", "--cluster", cluster, f"SELECT concat('n=', count(*)) AS counted FROM {table}")
    return int(printed.partition("n=")[2].split()[0])


@with_postgres
def test_a_mistake_is_found_and_undone(deployment) -> None:
    _, _, host, _ = deployment
    host.must("sql", "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    since = datetime.now(UTC).isoformat()
    host.must("sql", "DELETE FROM t")
    host.must("sql", "INSERT INTO t VALUES (3)")
    found = json.loads(host.must("when", "SELECT count(*) FROM t WHERE id < 3", "--since", since, "--json"))
    span = ("--at", found["old"]["time"], "--to", found["new"]["time"])
    assert [each["deleted"] for each in json.loads(host.must("diff", *span, "--json"))["tables"]] == [2]
    host.must("undo", *span, "--apply", "--all-transactions")
    host.must("restore-table", "t", "--at", since, "--as", "earlier")
    assert (_count(host, "t"), _count(host, "earlier")) == (3, 2)


@with_postgres
def test_an_import_follows_its_source_until_the_cut_over(deployment) -> None:
    engine, first, host, password = deployment
    host.must("sql", "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    _, port = host_and_port(host.status()["endpoint"])
    url = f"{CLIENTS[engine].URL_SCHEME}://sixfold@{first.address}:{port}/main"
    host.must("import", "shop", "--from", url, env={"SIXFOLD_SOURCE_PASSWORD": password})
    host.must("sql", "INSERT INTO orders VALUES (2)")
    assert json.loads(host.must("cut-over", "shop", "--json"))["equal"]
    assert _count(host, "orders", "shop") == 2
    assert {each["runs_in"] for each in json.loads(host.must("operations", "--json"))} == {"worker"}
    host.must("clusters", "delete", "shop")


def test_the_writer_moves_to_the_other_machine(deployment):
    engine, *rest = deployment
    if engine is EngineName.MYSQL:
        _check_a_reader_gets_the_binary_log_compressed(*rest)
    else:
        _check_remote_sessions_need_tls_and_the_password_and_outlive_a_failover(*rest)
        _check_it_pauses_only_when_no_machine_has_a_busy_client(*rest)


def _check_a_reader_gets_the_binary_log_compressed(a, b, password):
    def ask(host, statement):
        own = next(it["sql_address"] for it in instances if it["sql_address"].startswith(f"{host.address}:"))
        with closing(mysql_dialect.connect(*host_and_port(own), 30, password)) as session:
            return session.execute(statement).fetchone()

    def rows():
        return {ask(host, "SELECT length(value), md5(value) FROM wide") for host in (a, b)}

    a.must("sql", "CREATE TABLE wide (id int PRIMARY KEY, value longtext); INSERT INTO wide VALUES (1, '')")
    poll_until(lambda: a.run("failover").returncode == 0, "a failover", 120)
    poll_until(lambda: [it["state"] for it in a.status()["instances"]] == ["ok", "ok"], "the reader", 120)
    instances, before = a.status()["instances"], b.sent_bytes()
    ask(b, f"UPDATE wide SET value = repeat('text', {_ROW_BYTES // 4})")
    poll_until(lambda: len(rows()) == 1, "the row on the reader", 120)
    assert rows().pop()[0] == _ROW_BYTES and b.sent_bytes() - before < _ROW_BYTES / 2


def _check_remote_sessions_need_tls_and_the_password_and_outlive_a_failover(a, b, password):
    usual = {"port": SQL_PORT + GATEWAY_PORT, "user": "sixfold", "dbname": "main", "password": password}

    def enter(host, **more):
        return psycopg.connect(**usual | more, host=host.address, autocommit=True)

    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        enter(a, password="wrong")
    with pytest.raises(psycopg.OperationalError, match="no encryption"):
        enter(a, sslmode="disable")
    checks = {"sslmode": "verify-full", "sslrootcert": str(a.folder / "tls/authority.crt")}
    with enter(a, **checks, channel_binding="require") as one, enter(b, **checks) as other:
        for session in (one, other):
            session.execute("SET app.tenant = 7")
        poll_until(lambda: a.run("failover").returncode == 0, "a failover", 120)
        state = "SELECT current_setting('app.tenant'), inet_client_addr() << '127.0.0.0/8'"
        assert [each.execute(state).fetchone() for each in (one, other)] == [("7", False)] * 2


def _check_it_pauses_only_when_no_machine_has_a_busy_client(a, b, password):
    usual = {"port": SQL_PORT, "user": "sixfold", "dbname": "main", "password": password, "autocommit": True}

    def is_paused():
        status = a.status()
        return status["paused"] and not any(
            it["pid"] for it in status["processes"] if it["role"] == "instance"
        )

    b.must("clusters", "set", "--min-acu", "0", "--pause-after", "2s")
    poll_until(is_paused, "the first pause")
    with psycopg.connect(**usual, host=b.address) as session:
        session.execute("SET work_mem = '7MB'")
        session.execute("SELECT pg_sleep(5)")  # longer than --pause-after, and no pause may end it
        poll_until(is_paused, "the second pause")
        assert "paused since" in b.must("up", "--detach")
        assert session.execute("SHOW work_mem").fetchone() == ("7MB",)
    poll_until(is_paused, "the third pause")
    assert "42" in a.must("sql", "SELECT 42")
    assert "gateway is disabled" in a.must("clusters", "set", "--min-acu", "0.5")
    with psycopg.connect(**usual, host=a.address) as session:
        assert session.execute("SELECT 1").fetchone() == (1,)
