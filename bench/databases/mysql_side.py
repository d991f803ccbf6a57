"""The interface that a plain MySQL and Sixfold's MySQL share in a comparison, and Sixfold's implementation of it."""

import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol

import pymysql

from bench.databases.cluster_state import Cluster
from bench.databases.side import HOST
from bench.databases.sixfold_side import ANSWER_S_MAX, POLL_EVERY_S, REPOSITORY, SixfoldSide
from bench.harness.commands import run
from bench.harness.errors import BenchFailed
from bench.harness.lag import Replication
from bench.harness.sample import ObservedDatabase
from cluster.engine import Login
from runtime import programs
from runtime.network.addresses import host_and_port

Connection = pymysql.connections.Connection

_USER: Final = Login().user


class MySqlSide(ObservedDatabase, Protocol):
    """One of the databases that are compared."""

    port: int
    """The writer's port, on HOST."""

    def reader(self) -> str:
        """Return HOST:PORT of a replica of the writer."""
        ...


class SixfoldMySql(SixfoldSide):
    """A Sixfold cluster that runs MySQL with the default settings."""

    def __init__(self, folder: Path, port: int, code: Path = REPOSITORY) -> None:
        super().__init__(folder, port, "", code)
        self.port = port
        self._options = ("--base-port", str(port), "--engine", "mysql")

    def reader(self) -> str:
        return str(
            next(each["sql_address"] for each in Cluster(self).instances() if each["role"] == "reader")
        )

    def replication(self) -> AbstractContextManager[Replication]:
        return gtid_replication(self)


@dataclass(slots=True)
class GtidReplication:
    """Connections to a MySQL source and to one of its replicas."""

    writer: "Connection[Any]"
    reader_address: str
    user: str
    reader: "Connection[Any] | None" = None

    def position(self) -> str:
        return str(ask(self.writer, "SELECT @@gtid_executed")[0][0])

    def has_replayed(self, position: str) -> bool:
        """Return True if the reader has replayed the position; False while it restarts, so that the restart counts
        as lag."""
        try:
            if self.reader is None or not self.reader.open:
                host, port = host_and_port(self.reader_address)
                self.reader = connect(port, host, self.user)
            return bool(ask(self.reader, f"SELECT GTID_SUBSET('{position}', @@gtid_executed)")[0][0])
        except pymysql.OperationalError:
            return False


def gtid_replication(side: MySqlSide) -> AbstractContextManager[GtidReplication]:
    return gtid_replication_at(f"{HOST}:{side.port}", side.reader(), _USER)


@contextmanager
def gtid_replication_at(writer_address: str, reader_address: str, user: str) -> Iterator[GtidReplication]:
    host, port = host_and_port(writer_address)
    with connect(port, host, user) as writer:
        replication = GtidReplication(writer, reader_address, user)
        try:
            replication.has_replayed("")  # connects, unless the reader is restarting
            yield replication
        finally:
            if replication.reader is not None and replication.reader.open:
                replication.reader.close()


def fetched_server() -> Path:
    """Download the mysqld that `sixfold up --engine mysql` uses, if necessary, and return its path."""
    folder = programs.MYSQL.installed
    run([sys.executable, "-P", programs.__file__, "--engine", "mysql", folder])
    return folder.resolve() / "bin" / "mysqld"


def connect(port: int, host: str = HOST, user: str = _USER) -> "Connection[Any]":
    return pymysql.connect(
        host=host,
        port=port,
        user=user,
        database=Login().database,
        autocommit=True,
        ssl_disabled=True,
        read_timeout=int(ANSWER_S_MAX),
    )


def ask(connection: "Connection[Any]", statement: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def first_answer(statement: str, port: int, host: str = HOST, user: str = _USER) -> list[tuple[Any, ...]]:
    """Try the statement on new connections until the server answers it."""
    deadline_s = time.monotonic() + ANSWER_S_MAX
    while True:
        try:
            with connect(port, host, user) as connection:
                return ask(connection, statement)
        except pymysql.OperationalError as error:
            if time.monotonic() >= deadline_s:
                raise BenchFailed(f"MySQL at {host}:{port} does not answer: {error}") from error
            time.sleep(POLL_EVERY_S)
