"""What a plain MySQL and Sixfold's have in common while they run, and Sixfold's side."""

import sys
import time
from pathlib import Path
from typing import Any, Protocol

import pymysql

from bench.commands import run
from bench.errors import BenchFailed
from bench.failover import Cluster
from bench.side import HOST
from bench.sixfold_side import ANSWER_S_MAX, LOOK_EVERY_S, REPOSITORY, SixfoldSide
from db_instance.engines import programs
from volume.database import Login

Connection = pymysql.connections.Connection


class MySqlSide(Protocol):
    name: str
    port: int
    """The writer's, on HOST."""

    def pids(self) -> list[int]: ...

    def reader(self) -> str:
        """HOST:PORT of a server that follows the writer."""
        ...


class SixfoldMySql(SixfoldSide):
    """With the default settings."""

    def __init__(self, folder: Path, port: int, code: Path = REPOSITORY) -> None:
        super().__init__(folder, port, "", code)
        self.port = port
        self._options = ("--base-port", str(port), "--engine", "mysql")

    def reader(self) -> str:
        return str(
            next(each["sql_address"] for each in Cluster(self).instances() if each["role"] == "reader")
        )


def fetched_server() -> Path:
    """The mysqld that `sixfold up --engine mysql` uses."""
    folder = programs.MYSQL.installed
    run([sys.executable, "-P", programs.__file__, "--engine", "mysql", folder])
    return folder.resolve() / "bin" / "mysqld"


def connect(port: int, host: str = HOST) -> "Connection[Any]":
    login = Login()
    return pymysql.connect(
        host=host,
        port=port,
        user=login.user,
        database=login.database,
        autocommit=True,
        ssl_disabled=True,
        read_timeout=int(ANSWER_S_MAX),
    )


def ask(connection: "Connection[Any]", statement: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall())


def first_answer(statement: str, port: int, host: str = HOST) -> list[tuple[Any, ...]]:
    """Try the statement on new connections until the server answers it."""
    give_up_at = time.monotonic() + ANSWER_S_MAX
    while True:
        try:
            with connect(port, host) as connection:
                return ask(connection, statement)
        except pymysql.OperationalError as error:
            if time.monotonic() >= give_up_at:
                raise BenchFailed(f"MySQL at {host}:{port} does not answer: {error}") from error
            time.sleep(LOOK_EVERY_S)
