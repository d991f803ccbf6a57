"""A copy connects to no other server and runs no event until its user allows that. No cluster reaches `main` by accident."""

import json
import socket
from datetime import UTC, datetime

import psycopg
import pymysql
import pytest

from cluster.engine import EngineName
from tests.harness.real_cluster import Cluster

_AUDITED = """
CREATE EXTENSION IF NOT EXISTS dblink;
CREATE TABLE customers AS SELECT 'jane' AS email;
CREATE TABLE audit (what text);
CREATE OR REPLACE FUNCTION note_change() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  PERFORM dblink_exec(format('host=127.0.0.1 port=%s dbname=main user=sixfold', current_setting('port')),
                      format('INSERT INTO audit VALUES (%L)', NEW.email));
  RETURN NEW;
END $$;
CREATE TRIGGER noted AFTER UPDATE ON customers FOR EACH ROW EXECUTE FUNCTION note_change()
"""


def _rows(cluster, name, query):
    with cluster.writer_of(name)() as session:
        cursor = session.execute(query)
        return [each for (each,) in cursor.fetchall()] if cursor.description else []


def _is_isolated(cluster, name):
    return json.loads(cluster.must("clusters", "show", name, "--json"))["isolated"]


def _engine_log(cluster, instance):
    return cluster.must("logs", instance)


def test_a_clone_reaches_its_source_only_once_that_is_allowed(reused):
    reused.must("sql", _AUDITED)
    assert "clusters set dev --no-isolated" in reused.must("clone", "dev")
    with pytest.raises(psycopg.Error, match="Permission denied"):
        _rows(reused, "dev", "UPDATE customers SET email = 'refused'")
    reused.until(lambda: "--no-isolated" in _engine_log(reused, "dev-db1"))
    assert _is_isolated(reused, "dev") and not _is_isolated(reused, "main")

    reused.must("clusters", "set", "dev", "--no-isolated")
    _rows(reused, "dev", "UPDATE customers SET email = 'allowed'")
    assert _rows(reused, "main", "SELECT what FROM audit") == ["allowed"]


def test_a_new_cluster_does_not_take_main_for_the_local_host(reused):
    reused.must("sql", _AUDITED)
    reused.must("clusters", "create", "trial")
    reused.must("sql", "--cluster", "trial", _AUDITED + "; CREATE EXTENSION postgres_fdw")
    port = int(reused.spec().endpoint_of("trial").split(":")[1])

    def send(host, port, statement="INSERT INTO audit VALUES (1)"):
        _rows(
            reused,
            "trial",
            f"SELECT dblink_exec('host={host} port={port} dbname=main user=sixfold', '{statement}')",
        )

    send("localhost", port)
    send("LOCALHOST", port + 1)  # without readers, the reader endpoint leads to the writer
    _rows(
        reused,
        "trial",
        f"CREATE SERVER own FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host 'localhost', port '{port}', dbname 'main');"
        " CREATE USER MAPPING FOR sixfold SERVER own;"
        " CREATE FOREIGN TABLE far (what text) SERVER own OPTIONS (table_name 'audit'); INSERT INTO far VALUES (1)",
    )
    for host in ("127.0.0.1", "127.1", "0.0.0.0", "::ffff:127.0.0.1"):
        for each in (port, port + 1):
            with pytest.raises(psycopg.Error, match="Permission denied"):
                send(host, each)
    with pytest.raises(psycopg.Error, match="Permission denied"):
        _rows(reused, "trial", f"CREATE SUBSCRIPTION s CONNECTION '{reused.dsn}' PUBLICATION p")
    reused.until(lambda: "The name localhost leads to this cluster" in _engine_log(reused, "trial-db1"))
    assert _rows(reused, "main", "SELECT what FROM audit") == []

    reused.must("clusters", "set", "trial", "--no-isolated")
    send("localhost", port)
    _rows(reused, "trial", "UPDATE customers SET email = 'allowed'")
    assert _rows(reused, "trial", "SELECT what FROM audit") == ["1"] * 4
    assert _rows(reused, "main", "SELECT what FROM audit") == ["allowed"]


@pytest.mark.long
def test_every_kind_of_copy_is_isolated_and_still_replicates(reused, tmp_path):
    reused.must("sql", _AUDITED)
    assert not json.loads(reused.must("clone", "open", "--no-isolated", "--json"))["isolated"]
    reused.must("snapshots", "create", "kept", "--cluster", "open")
    assert json.loads(reused.must("restore", "kept", "copy", "--json"))["isolated"]

    (script := tmp_path / "mask.sql").write_text("UPDATE customers SET email = 'masked';")
    failed = reused.run("clone", "never", "--prepare", str(script), "--no-isolated")
    assert failed.returncode and "Permission denied" in failed.stdout + failed.stderr
    with socket.create_server(("127.0.0.1", 0)) as outside:
        program = f'bash -c "echo > /dev/tcp/127.0.0.1/{outside.getsockname()[1]}"'
        _rows(reused, "open", f"COPY (SELECT WHERE false) TO PROGRAM '{program}'")
        with pytest.raises(psycopg.Error, match=r"program .* failed"):
            _rows(reused, "copy", f"COPY (SELECT WHERE false) TO PROGRAM '{program}'")
    assert _rows(reused, "main", "SELECT what FROM audit") == []

    reused.must("instances", "add", "--cluster", "copy")
    host, port = reused.spec().endpoint_of("copy").split(":")
    own = f"host={host} port={port} dbname=main user=sixfold"
    _rows(reused, "copy", f"SELECT dblink_exec('{own}', 'INSERT INTO audit VALUES (1)')")
    assert reused.unequal_readers("copy") == []


@pytest.mark.long
def test_a_copy_of_mysql_ignores_inherited_events_and_federated_tables(tmp_path):
    with Cluster(tmp_path, engine=EngineName.MYSQL) as mysql:
        mysql.up("--copies=1", "--readers=0", "--set=federated=FORCE", "--set=loose_event_scheduler=ON")
        mysql.must("clusters", "set", "main", "--set", "event_scheduler=ON")
        source = f"mysql://sixfold@{mysql.spec().endpoint_of('main')}/main/audit"
        mysql.must(
            "sql",
            "CREATE TABLE audit (id int PRIMARY KEY); CREATE EVENT yearly ON SCHEDULE EVERY 1 YEAR DO DO 1;"
            f" CREATE TABLE far (id int PRIMARY KEY) ENGINE=FEDERATED CONNECTION='{source}'",
        )
        past = mysql.must("sql", "--at", datetime.now(UTC).isoformat(), "SELECT @@event_scheduler")
        assert "OFF" in past

        mysql.must("clone", "dev")
        mysql.must("instances", "add", "--cluster", "dev")
        assert _rows(mysql, "dev", "SELECT @@event_scheduler") == ["OFF"]
        with pytest.raises(pymysql.Error, match="Can't connect"):
            _rows(mysql, "dev", "INSERT INTO far VALUES (1)")

        mysql.must("clusters", "create", "trial", "--engine", "mysql")
        _rows(mysql, "trial", f"CREATE TABLE far (id int PRIMARY KEY) ENGINE=FEDERATED CONNECTION='{source}'")
        with pytest.raises(pymysql.Error, match="Can't connect"):
            _rows(mysql, "trial", "INSERT INTO far VALUES (3)")

        mysql.must("clusters", "set", "dev", "--no-isolated")
        assert _rows(mysql, "dev", "SELECT @@event_scheduler") == ["ON"]
        _rows(mysql, "dev", "INSERT INTO far VALUES (2)")
        assert _rows(mysql, "main", "SELECT id FROM audit") == [2]
