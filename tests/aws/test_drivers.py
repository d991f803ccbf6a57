"""AWS's driver wrapper, unmodified and with its default plugins."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from aws_advanced_python_wrapper import AwsWrapperConnection
from aws_advanced_python_wrapper.errors import FailoverSuccessError, TransactionResolutionUnknownError

from db_instance.engines.postgres.binaries import find_binaries
from tests.aws.own_cluster import ADMIN, PASSWORD, own_cluster

_IS_AURORA = """SELECT setting LIKE '%aurora_stat_utils%' AND to_regproc('aurora_replica_status') IS NOT NULL
  FROM pg_settings WHERE name = 'rds.extensions' UNION ALL SELECT false"""
_SUPERUSER = {"user": "sixfold"}


@pytest.fixture(scope="module")
def own(cluster, rds):
    with own_cluster(cluster, rds, "drivers", "aurora-postgresql", "aurora-postgresql17") as made:
        yield made


def _write_until_new_writer(session, numbers, acknowledged):
    """Returns the new writer, after some rows that it has taken."""
    moved_at = 0
    for number in numbers:
        try:
            session.cursor().execute("INSERT INTO ledger VALUES (%s)", [number])
            session.commit()
            acknowledged.add(number)
        except (FailoverSuccessError, TransactionResolutionUnknownError):
            moved_at = number
        if moved_at and number > moved_at + 20:
            (host,) = session.cursor().execute("SELECT aurora_db_instance_identifier()").fetchone()
            session.commit()
            return host


def _follow(own, session, how, numbers, acknowledged):
    old, before = own.writer(), len(acknowledged)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(_write_until_new_writer, session, numbers, acknowledged)
        own.cluster.until(lambda: len(acknowledged) > before + 20 or writing.done())
        if how == "killed":
            own.cluster.kill(old)
        else:
            own.rds.failover_db_cluster(DBClusterIdentifier=own.name)
        try:
            host = writing.result()
        finally:
            own.cluster.start(old)
    own.until_available()
    assert own.writer() != old and host == own.hosts()[own.instances.index(own.writer())]


@pytest.mark.usefixtures("fresh_wrapper")
@pytest.mark.parametrize(("autocommit", "failovers"), [(False, "planned killed planned"), (True, "planned")])
def test_one_wrapper_follows_each_failover(own, autocommit, failovers):
    found, numbers, acknowledged = own.described(), iter(range(1, 100_000)), set()
    own.sql("DROP TABLE IF EXISTS ledger; CREATE TABLE ledger (number int PRIMARY KEY)")
    place = {"host": found["Endpoint"], "port": found["Port"], "dbname": "shop", "autocommit": autocommit}
    # docs/aws/drivers.md recommends the first setting. Without it the wrapper tries a lost writer for 30 s.
    place |= {"open_connection_retry_timeout_ms": 1000, "failover_timeout_sec": 28}
    with AwsWrapperConnection.connect(
        psycopg.Connection.connect, user=ADMIN, password=PASSWORD, **place
    ) as session:
        for how in failovers.split():
            _follow(own, session, how, numbers, acknowledged)
    stored = set(own.sql("SELECT array_agg(number) FROM ledger"))
    print(f"{len(acknowledged)} rows acknowledged, {len(stored)} stored")
    assert acknowledged <= stored and len(stored - acknowledged) <= len(failovers.split())


def test_a_reader_names_itself_to_a_searcher_without_autocommit(own):
    """Whether the wrapper's search reaches the reader before its restart is a race. This searcher is there for sure."""
    (reader,) = (host for name, host in zip(own.instances, own.hosts(), strict=True) if name != own.writer())
    place = {"host": reader, "port": own.described()["Port"], "dbname": "shop"}
    asked = "SELECT server_id FROM aurora_replica_status() WHERE session_id = 'MASTER_SESSION_ID'"
    with closing(psycopg.connect(user=ADMIN, password=PASSWORD, **place)) as session:

        def is_told():
            (writer,) = session.execute(asked).fetchone()
            session.commit()
            return writer == reader

        with ThreadPoolExecutor(1) as pool:
            failing_over = pool.submit(own.fail_over)
            own.cluster.until(is_told)
            failing_over.result()


def test_every_instance_reports_the_same_topology(own):
    hosts = dict(zip(own.instances, own.hosts(), strict=True))
    asked = "SELECT json_object_agg(server_id, session_id = 'MASTER_SESSION_ID') FROM aurora_replica_status()"
    for host in hosts.values():
        assert own.sql(asked, host) == {each: name == own.writer() for name, each in hosts.items()}
        assert own.sql("SELECT aurora_db_instance_identifier()", host) == host


def test_new_databases_have_the_functions_and_dumps_do_not(own):
    own.sql("CREATE DATABASE fresh TEMPLATE template0")
    assert all(own.sql(_IS_AURORA, dbname=each) for each in ("fresh", "shop", "main", "postgres"))
    own.sql("UPDATE pg_settings SET setting = '5000' WHERE name = 'work_mem'")
    assert own.sql("SELECT count(current_setting(name)) FROM pg_settings", **_SUPERUSER) > 300
    assert "aurora_" not in _dump(own) and "pg_settings" not in _dump(own, "--binary-upgrade")


def test_a_database_of_an_older_release_gets_the_aurora_functions(own):
    for statement in (
        "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC",
        "DROP FUNCTION aurora_replica_status, aurora_db_instance_identifier",
        "COPY (SELECT) TO PROGRAM 'cat >/dev/null; rm aurora-functions'",
    ):
        own.sql(statement, **_SUPERUSER)
    assert not own.sql(_IS_AURORA)
    own.reboot()
    own.cluster.until(lambda: own.sql(_IS_AURORA))
    assert own.sql("SELECT count(*) FROM aurora_replica_status()") == 2
    assert not own.sql("SELECT datallowconn FROM pg_database WHERE datname = 'template0'")
    assert "aurora_" not in _dump(own)


def _dump(own, *options):
    found = own.described()
    place = ["--host", found["Endpoint"], "--port", str(found["Port"]), "--username", "sixfold"]
    command = [find_binaries(None).program("pg_dumpall"), "--schema-only", *place, *options]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
