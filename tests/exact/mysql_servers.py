"""Plain MySQL servers of each version that can be imported. They write a binary log, and have the account `app`."""

import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pymysql
import pytz
from pymysql.constants import CLIENT

from runtime.programs import MYSQL, package_of
from tests.exact.mysql_generator import DATABASE, SESSION
from tests.harness.ports import free_ports
from tests.harness.waiting import wait_until

VERSIONS = ("5.7", "8.0", "8.4", "9.6")
PASSWORD = "secret"

# conda-forge has 5.7 in one package. The download's threads would crash an interpreter that exits normally.
_FETCH_OLD = """
import os, pathlib, sys
from runtime.programs import MYSQL, _fetch
_fetch(MYSQL._replace(version="5.7", wanted=("mysql 5.7.*",)), pathlib.Path(sys.argv[1]))
os._exit(0)
"""


@cache
def bindir(version):
    package = package_of("mysql", version)
    if not package.is_in(package.installed):
        old = [sys.executable, "-c", _FETCH_OLD, package.installed]
        subprocess.run(old if version == "5.7" else package.fetch_command(), check=True)
    return package.installed / "bin"


def connect(address, user, password=""):
    host, _, port = address.partition(":")
    return pymysql.connect(
        host=host,
        port=int(port),
        user=user,
        password=password,
        autocommit=True,
        client_flag=CLIENT.MULTI_STATEMENTS,
    )


def run(session, *statements):
    with session.cursor() as cursor:
        for each in statements:
            try:
                cursor.execute(each)
                while cursor.nextset():
                    pass
            except pymysql.Error as error:
                error.add_note(each[:2000])
                raise


class PlainServer(NamedTuple):
    """A running server."""

    version: str
    port: int

    @property
    def address(self):
        return f"127.0.0.1:{self.port}"

    @property
    def url(self):
        return f"mysql://app@{self.address}/{DATABASE}"

    def root(self):
        return connect(self.address, "root")

    def run(self, *statements):
        """Run the statements as the application."""
        with connect(self.address, "app", PASSWORD) as session:
            run(session, SESSION, f"USE {DATABASE}", *statements)

    def reset(self, settings=(), create=f"CREATE DATABASE {DATABASE}"):
        """Replace the database with an empty one."""
        with self.root() as session:
            run(
                session,
                *(f"SET GLOBAL {it} = {session.escape(value)}" for it, value in dict(settings).items()),
            )
        with self.root() as session:
            run(session, f"DROP DATABASE IF EXISTS {DATABASE}", "DROP DATABASE IF EXISTS other", create)


@contextmanager
def plain_mysql(version=MYSQL.version, *options, system_zone="UTC"):
    with tempfile.TemporaryDirectory(prefix="sixfold-plain-") as folder:
        server = PlainServer(version, free_ports(1))
        words = [bindir(version) / "mysqld", "--no-defaults", f"--datadir={folder}/data", "--user=root"]
        words += [
            "--innodb-flush-log-at-trx-commit=0",
            "--innodb-flush-method=nosync",
            "--performance-schema=OFF",
        ]
        words += [each for each in options if each.startswith("--lower-case-table-names")]
        subprocess.run([*words, "--initialize-insecure"], check=True, capture_output=True)
        words += [
            f"--port={server.port}",
            "--bind-address=127.0.0.1",
            "--loose-mysqlx=OFF",
            "--socket=mysql.sock",
        ]
        words += ["--log-bin=binlog", "--sync-binlog=0", "--server-id=7", "--log-bin-trust-function-creators"]
        words += ["--gtid-mode=ON", "--enforce-gtid-consistency", *options]
        environment = os.environ | {"TZ": f":{_zone_file(system_zone)}"}
        with subprocess.Popen(words, stderr=subprocess.DEVNULL, env=environment) as process:
            try:
                wait_until(lambda: _answers(server), "MySQL to start")
                _prepare(server)
                yield server
            finally:
                process.kill()


def _zone_file(name):
    return Path(pytz.__file__).parent / "zoneinfo" / name


def _answers(server):
    with suppress(pymysql.Error), server.root():
        return True
    return False


def _prepare(server):
    convert = [bindir(MYSQL.version) / "mysql_tzinfo_to_sql", _zone_file("Europe/Berlin"), "Europe/Berlin"]
    zone = subprocess.run(convert, check=True, capture_output=True, text=True).stdout
    with server.root() as session:
        run(session, "USE mysql", *filter(str.strip, zone.split(";")))
        run(
            session,
            f"CREATE USER app IDENTIFIED BY '{PASSWORD}'",
            *(f"GRANT ALL ON {each}.* TO app" for each in (DATABASE, "other")),
            "GRANT SELECT, REPLICATION SLAVE ON *.* TO app",
        )
