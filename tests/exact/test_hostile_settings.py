"""The commands work on clusters and sources whose settings would stop an ordinary session."""

import json
import os
import subprocess
import tempfile
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from cluster.engine import EngineName
from cluster.settings.postgres_sessions import TIMEOUTS, known_to
from runtime.sql import mysql, postgres
from sixfold.testing.drivers import rows
from tests.exact.mysql_generator import DATABASE
from tests.exact.mysql_servers import PASSWORD, VERSIONS, plain_mysql, run
from tests.harness import hostile_settings as hostile
from tests.harness.engine_limits import unclassified_of_mysql, unclassified_of_postgres
from tests.harness.ports import free_ports
from tests.harness.postgres_sources import SOURCE_VERSIONS, binaries, postgres_source, psql
from tests.harness.real_cluster import Cluster
from tests.harness.tools import lacks
from tests.harness.versions import by_version
from tests.harness.waiting import wait_until

_POSTGRES_TABLE = r"""
CREATE TABLE public.orders (id int PRIMARY KEY, at timestamptz DEFAULT '2020-01-02', part float8, tags text[],
  raw bytea DEFAULT '\x00ff', note text DEFAULT '€\');
INSERT INTO public.orders (id, part, tags) SELECT i, i / 7.0, '{NULL}' FROM generate_series(1, 3000) i;
"""
_OF_ROLE = {"bytea_output": "hex", "quote_all_identifiers": "off", "standard_conforming_strings": "on"}
_ACCEPT = [f"--accept=server setting {name}" for name in _OF_ROLE]
_MYSQL_TABLES = (
    "CREATE TABLE digits (n int PRIMARY KEY)",
    f"INSERT INTO digits VALUES {', '.join(f'({n})' for n in range(40))}",
    "CREATE TABLE orders (id int PRIMARY KEY, `select` text CHARSET utf8mb4)",
    r"INSERT INTO orders SELECT 40 * a.n + b.n, repeat('€\\', 100) FROM digits a, digits b",
)


@contextmanager
def _deployment(folder, engine, version, *options):
    cluster = Cluster(folder, 300, engine, version)
    try:
        cluster.up(*options)
        yield cluster
    finally:
        cluster.down()


def _postgres_session(address, database="main"):
    return postgres.connect(f"postgresql://sixfold@{address}/{database}")


def _mysql_session(address, database="main"):
    host, port = address.split(":")
    return mysql.connect(host=host, port=int(port), user="sixfold", database=database)


def _set_variables(monkeypatch):
    for name, value in hostile.LIBPQ_VARIABLES.items():
        monkeypatch.setenv(name, value)


def _repair_a_mistake_and_fail_over(cluster, connect, table):
    def contents(address, name=table):
        with closing(connect(address)) as session:
            return rows(session, f"SELECT * FROM {name} ORDER BY id")

    def until_replicated():
        cluster.until(lambda: all(each["state"] == "ok" for each in cluster.status()["instances"]))
        cluster.until(lambda: all(contents(it.sql) == expected for it in cluster.spec().instances_of("main")))

    endpoint = cluster.spec().endpoint
    expected, before = contents(endpoint), datetime.now(UTC).isoformat()
    with closing(connect(endpoint)) as session:
        run(session, f"DELETE FROM {table} WHERE id > 10")
    after = datetime.now(UTC).isoformat()
    cluster.must("undo", "--at", before, "--to", after, "--apply", "--all-transactions")
    cluster.must("restore-table", "orders", "--as", "orders_old", "--at", before)
    assert contents(endpoint) == contents(endpoint, f"{table}_old") == expected
    until_replicated()
    cluster.must("failover")
    with closing(connect(endpoint)) as session:
        run(session, f"DELETE FROM {table} WHERE id = {expected[-1][0]}")
    expected = expected[:-1]
    until_replicated()


@pytest.mark.parametrize("version", by_version("15", "17"))
def test_commands_on_postgres(tmp_path, monkeypatch, version):
    gateway = "--gateway" if version == "15" else "--no-gateway"
    _set_variables(monkeypatch)
    of_server = ("--set=idle_session_timeout=1", "--set=wal_sender_timeout=1", "--set=statement_timeout=1")
    with _deployment(tmp_path, EngineName.POSTGRES, version, "--readers=1", gateway, *of_server) as cluster:
        with _postgres_session(cluster.spec().endpoint) as session:
            session.execute(_POSTGRES_TABLE)
            if version == "17":
                session.execute(
                    "CREATE FUNCTION public.refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'no'; END$$;"
                    " CREATE EVENT TRIGGER refuse ON login EXECUTE FUNCTION public.refuse()"
                )
            session.execute(hostile.alter("ROLE ALL", known_to(int(version), hostile.POSTGRES)))
            session.execute(hostile.alter("DATABASE main", known_to(int(version), hostile.POSTGRES)))
        _repair_a_mistake_and_fail_over(cluster, _postgres_session, "public.orders")
        cluster.must("extensions", "add", "pg_trgm")
        cluster.must("upgrade", "18")
        with _postgres_session(cluster.spec().endpoint) as session:
            assert postgres.major_of(session) == 18
            assert rows(session, "SELECT count(public.show_trgm(note)) FROM public.orders_old") == [(3000,)]


@pytest.mark.long
def test_commands_on_mysql(tmp_path):
    settings = {**hostile.MYSQL, "max_allowed_packet": "262144", "replica_max_allowed_packet": "1024"}
    options = (f"--set={name}={value}" for name, value in settings.items())
    with _deployment(tmp_path, EngineName.MYSQL, "", "--readers=1", *options) as cluster:
        with _mysql_session(cluster.spec().endpoint) as session:
            run(session, *_MYSQL_TABLES)
        _repair_a_mistake_and_fail_over(cluster, _mysql_session, "orders")


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    with _deployment(tmp_path_factory.mktemp("imports"), EngineName.POSTGRES, "", "--readers=0") as cluster:
        yield cluster


@pytest.fixture
def cluster(deployment):
    yield deployment
    deployment.run("clusters", "delete", "shop")


def _prepare_source(url, version, attributes):
    """Create the role `owner`. A session lifts a source's timeouts with statements, so they must leave time for that."""
    settings = hostile.POSTGRES | dict.fromkeys(TIMEOUTS, "300ms") | {"wal_sender_timeout": "1ms"}
    settings = {name: value for name, value in known_to(version, settings).items() if "preload" not in name}
    if attributes != "SUPERUSER":
        del settings["role"], settings["temp_file_limit"]
    psql(
        url,
        f"""CREATE ROLE owner LOGIN {attributes}; ALTER DATABASE shop OWNER TO owner; SET ROLE owner; {_POSTGRES_TABLE}
        CREATE TABLE slow (id int PRIMARY KEY CHECK (pg_sleep(1) IS NOT NULL)); RESET ROLE;
        {hostile.alter("DATABASE shop", settings)} {hostile.alter("ROLE owner", _OF_ROLE)}""",
    )


def _assert_imported(cluster, old):
    with _postgres_session(cluster.spec().endpoint_of("shop"), "shop") as new:
        for query in ("TABLE public.orders ORDER BY id", "TABLE public.slow"):
            assert rows(new, query) == rows(old, query)
        assert rows(new, "SELECT setconfig FROM pg_db_role_setting WHERE setrole = 10") == []


@pytest.mark.parametrize(
    ("version", "attributes"),
    [
        pytest.param(12, "REPLICATION", marks=pytest.mark.nightly),
        pytest.param(17, "REPLICATION", marks=pytest.mark.long),
        pytest.param(17, "SUPERUSER", marks=pytest.mark.long),
    ],
)
def test_import_of_postgres(cluster, monkeypatch, version, attributes):
    with postgres_source(binaries(str(version))) as url, postgres.connect(url, postgres.AT_SOURCE) as old:
        _prepare_source(url, version, attributes)
        _set_variables(monkeypatch)
        printed = cluster.must(
            "import", "shop", "--from", url.replace("postgres@", "owner@"), "--json", *_ACCEPT
        )
        assert "difference in" not in printed
        # The WAL sender waits within this transaction, while the apply worker checks the first row.
        old.execute(
            "INSERT INTO public.slow VALUES (1); UPDATE public.orders SET note = repeat('€', 3000), part = part / 3"
        )
        assert len(json.loads(cluster.must("cut-over", "shop", "--json", *_ACCEPT))["differences"]) == len(
            _ACCEPT
        )
        _assert_imported(cluster, old)


@contextmanager
def _pooler(url):
    port = free_ports(1)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        Path(folder, "ini").write_text(
            f"[databases]\nshop = host=127.0.0.1 port={urlsplit(url).port} user=owner\n[pgbouncer]\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\nserver_lifetime = 0\n"
        )
        with subprocess.Popen(
            ["pgbouncer", "-q", f"{folder}/ini"], user=None if os.geteuid() else "nobody"
        ) as pooler:
            try:
                pooled = f"postgresql://owner@127.0.0.1:{port}/shop"
                wait_until(lambda: psycopg.pq.PGconn.ping(pooled.encode()) == psycopg.pq.Ping.OK, "PgBouncer")
                yield pooled
            finally:
                pooler.kill()


@pytest.mark.long
@pytest.mark.skipif(lacks("pgbouncer"), reason="needs PgBouncer")
def test_import_through_a_pooler_that_refuses_options(cluster):
    with postgres_source() as url, postgres.connect(url) as old:
        _prepare_source(url, 17, "NOSUPERUSER")
        with _pooler(url) as pooled:
            with pytest.raises(psycopg.OperationalError, match="unsupported startup parameter"):
                postgres.connect(pooled)
            cluster.must("import", "shop", "--from", pooled, "--once", *_ACCEPT)
        _assert_imported(cluster, old)


@pytest.mark.parametrize("version", by_version("5.7", "8.4"))
def test_import_of_mysql(cluster, monkeypatch, version):
    monkeypatch.setenv("SIXFOLD_SOURCE_PASSWORD", PASSWORD)
    with plain_mysql(version) as source, source.root() as old:
        source.reset()
        source.run(*_MYSQL_TABLES)
        limits = hostile.set_statement(hostile.MYSQL_SESSION | {"lc_messages": "en_US"})  # 5.7 has no others
        run(old, f"USE {DATABASE}", f"SET GLOBAL init_connect = {old.escape(limits)}")
        accept = "--accept=server setting init_connect"
        assert "server setting init_connect" in cluster.run("import", "shop", "--from", source.url).stderr
        cluster.must("import", "shop", "--from", source.url, accept)
        run(old, "DELETE FROM orders WHERE id < 100")
        assert len(json.loads(cluster.must("cut-over", "shop", "--json", accept))["differences"]) == 1
        with _mysql_session(cluster.spec().endpoint_of("shop"), DATABASE) as new:
            for query in ("SELECT * FROM orders ORDER BY 1", "SELECT * FROM digits ORDER BY 1"):
                assert rows(new, query) == rows(old, query)


@pytest.mark.parametrize("version", by_version(*SOURCE_VERSIONS))
def test_limits_of_each_postgres_are_classified(version):
    with (
        postgres_source(binaries(version)) as url,
        postgres.connect(url, postgres.AT_SOURCE, replication="database") as session,
    ):
        assert unclassified_of_postgres(session) == []


@pytest.mark.parametrize("version", by_version(*VERSIONS))
def test_limits_of_each_mysql_are_classified(version):
    with (
        plain_mysql(version) as server,
        mysql.connect(host="127.0.0.1", port=server.port, user="app", password=PASSWORD) as session,
    ):
        assert unclassified_of_mysql(session) == []
