"""A database of a MySQL cluster with a reader, and MySQL's own client programs."""

import os
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass

import pymysql

from runtime.programs import MYSQL
from sixfold.testing.drivers import rows
from tests.harness.real_cluster import Cluster


@dataclass(frozen=True)
class MySqlDatabase:
    """One database of a MySQL cluster, and the ways to query it."""

    cluster: Cluster
    printed: str
    """What `sixfold up` has printed."""
    name: str = "main"

    @property
    def where(self):
        """The arguments of a driver's `connect`."""
        return {"host": "127.0.0.1", "port": self.cluster.port, "user": "sixfold", "database": self.name}

    def url(self, driver):
        return f"mysql+{driver}://sixfold@127.0.0.1:{self.cluster.port}/{self.name}"

    def ask(self, query):
        with pymysql.connect(**self.where, autocommit=True) as session:
            return rows(session, query)

    def ask_reader(self, query):
        """The answer of the reader, once it has all commits."""
        self.until_reader_is_current()
        with self._at_reader_endpoint() as session:
            assert rows(session, "SELECT @@read_only") == [(1,)]
            return rows(session, query)

    def until_reader_is_current(self):
        """Wait until the reader endpoint leads to a reader with all commits. A schema change may restart it."""
        [(gtids,)] = self.ask("SELECT @@gtid_executed")

        def is_current():
            with suppress(pymysql.OperationalError), self._at_reader_endpoint() as session:
                return rows(session, f"SELECT @@read_only, wait_for_executed_gtid_set('{gtids}', 1)") == [
                    (1, 0)
                ]

        self.cluster.until(is_current)

    def _at_reader_endpoint(self):
        return pymysql.connect(**self.where | {"port": self.cluster.port + 1}, autocommit=True)

    def run(self, program, *arguments, stdin=b""):
        where = ["--no-defaults", "-h", "127.0.0.1", "-P", str(self.cluster.port), "-u", "sixfold"]
        words = [MYSQL.installed / "bin" / program, *where, *arguments]
        return subprocess.run(words, input=stdin, capture_output=True, timeout=60)

    def sixfold_sql(self, *arguments, stdin=b""):
        """Dumps are no text, so this takes and returns bytes."""
        words = [sys.executable, "-m", "sixfold", "sql", "--dir", self.cluster.folder.path, *arguments]
        environment = os.environ | {"LC_ALL": "C"}
        return subprocess.run(words, input=stdin, env=environment, capture_output=True, timeout=60)
