"""A password with any printable character reaches other machines, readers and regions. So do keys and tokens from Windows."""

import json
import re
import secrets
from contextlib import suppress
from functools import partial

import psycopg
import pymysql
import pytest

from runtime.network.addresses import host_and_port
from runtime.tls.certificates import self_signed
from tests.harness.hosts import SQL_PORT, hosts, needs_root, poll_until

pytestmark = [pytest.mark.long, needs_root]

_PASSWORD = " a:b\\c'd\"e#f%s$g@h/ Gru\u0308ße\u00a0\\ "
_GIVEN = {"SIXFOLD_PASSWORD": _PASSWORD}
_ENGINES = {"postgres": (), "mysql": ("--set", "sql_mode=NO_BACKSLASH_ESCAPES")}


def _create(host, engine, *options):
    place = ("--listen", host.address, "--az", "az1", "--base-port", str(SQL_PORT))
    host.must("up", "--detach", *place, "--engine", engine, *_ENGINES[engine], *options, env=_GIVEN)


def _logs_in(engine, host, password):
    login = {"host": host.address, "port": SQL_PORT, "user": "sixfold", "connect_timeout": 20}
    try:
        if engine == "mysql":
            pymysql.connect(**login, password=password.encode(), ssl={"check_hostname": False}).close()
        else:
            psycopg.connect(**login, password=password, dbname="main").close()
    except (psycopg.OperationalError, pymysql.OperationalError):
        return False
    return True


def test_a_machine_joins_and_its_reader_follows(tmp_path):
    engine = "mysql"
    key, token = tmp_path / "key", tmp_path / "token"
    key.write_text(text := f"{secrets.token_hex(32)}\r\n", "utf-16")
    (plain_key := tmp_path / "plain-key").write_text(text.strip())
    with hosts(2, tmp_path / "logs") as (a, b):
        _create(a, engine, "--master-key-file", str(key))
        token.write_text(a.must("machines", "invite").replace("\n", "\r\n"), "utf-16")
        files = ("--token-file", str(token), "--master-key-file", str(plain_key))
        b.must("machines", "join", a.address, "--az", "az2", "--detach", *files)
        b.must("sql", "CREATE TABLE t AS SELECT 4711 AS n")
        poll_until(lambda: "4711" in b.run("sql", "--reader", "SELECT n FROM t").stdout, "the reader")
        poll_until(lambda: _logs_in(engine, b, _PASSWORD), "a login at the new machine")
        assert not _logs_in(engine, b, _PASSWORD.strip())


def _has_table(address):
    host, port = host_and_port(address)
    login = {"user": "sixfold", "password": _PASSWORD.encode(), "ssl": {"check_hostname": False}}
    with suppress(pymysql.Error), pymysql.connect(host=host, port=port, **login) as connection:
        return connection.cursor().execute("TABLE main.t") == 1
    return False


def test_mysql_readers_keep_running_when_a_new_writer_sets_the_password(tmp_path):
    with hosts(1, tmp_path / "logs") as (a,):
        _create(a, "mysql", "--readers", "2")
        poll_until(lambda: a.run("failover").returncode == 0, "a failover", 120)
        a.must("sql", "CREATE TABLE t AS SELECT 4711 AS n")
        for each in a.status()["instances"]:
            poll_until(partial(_has_table, each["sql_address"]), f"the table on {each['id']}", 120)
        assert "replication has stopped" not in a.must("status")
        assert _logs_in("mysql", a, _PASSWORD)
        assert "denied" in a.run("sql", "DELETE FROM mysql.global_grants").stderr


@pytest.mark.parametrize("engine", _ENGINES)
def test_a_region_follows(tmp_path, engine):
    backup = str(tmp_path / "backup")
    with hosts(2, tmp_path / "logs") as (east, west):
        _create(east, engine, "--readers", "0")
        east.must("backups", "enable", backup)
        token = json.loads(east.must("tokens", "create", "region", "--role", "admin", "--json"))["token"]
        follow = (
            "regions",
            "follow",
            f"{east.address}:{SQL_PORT}",
            "--from",
            backup,
            "--own-url",
            west.address,
        )
        west.must(*follow, "--name", "west", env={"SIXFOLD_TOKEN": f"\ufeff{token}\r", **_GIVEN})
        west.must("sql", "--reader", "SELECT 1")
        east.must("sql", "CREATE TABLE t AS SELECT 4711 AS n")
        poll_until(lambda: "4711" in west.run("sql", "--reader", "SELECT n FROM t").stdout, "the row")
        _check_certificate_is_verified(east, west, engine, token, tmp_path)


def _check_certificate_is_verified(east, west, engine, token, folder):
    """The primary gets a certificate of another CA, which the region accepts only once a token proves who says so."""
    names = ("ssl_key", "ssl_cert") if engine == "mysql" else ("ssl_key_file", "ssl_cert_file")
    for name, text in zip(names, self_signed(), strict=True):
        (folder / name).write_text(text)
    east.must("down")
    east.must("up", "--detach", *(f"--set={name}={folder / name}" for name in names))
    east.must("sql", "INSERT INTO t VALUES (4712)")
    poll_until(lambda: re.search("(?i)certificate.verify.failed", west.must("logs")), "a refusal")
    assert "4712" not in west.run("sql", "--reader", "SELECT n FROM t").stdout
    west.must("regions", "token", "region1", stdin=token)
    poll_until(lambda: "4712" in west.run("sql", "--reader", "SELECT n FROM t").stdout, "the row")
