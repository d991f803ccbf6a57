"""The Python driver of each engine."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

import psycopg
import pymysql

from cluster.engine import EngineName

_CONNECT_S_MAX: Final = 30


class Driver(NamedTuple):
    """The engine-specific parts of a DB-API driver."""

    connect: Callable[[str], Any]
    """Opens an autocommit connection to a URL."""
    error: type[Exception]
    no_writer: tuple[type[Exception], ...]
    """The errors of a connection that is refused or lost, or that leads to a reader."""
    is_reader: str
    """A query that returns true on a reader."""


def _connect_to_postgres(url: str) -> Any:
    return psycopg.connect(
        url,
        autocommit=True,
        connect_timeout=_CONNECT_S_MAX,
        # These override PG* variables, which are meant for another server.
        hostaddr="",
        sslmode=parse_qs(urlsplit(url).query).get("sslmode", ["prefer"])[0],
        options="",
    )


def _connect_to_mysql(url: str) -> Any:
    parts = urlsplit(url)
    return pymysql.connect(
        host=parts.hostname,
        port=parts.port or 0,
        user=unquote(parts.username or ""),
        password=unquote(parts.password or "").encode(),
        database=unquote(parts.path[1:]) or None,
        autocommit=True,
        connect_timeout=_CONNECT_S_MAX,
    )


DRIVERS: Final = {
    EngineName.POSTGRES: Driver(
        _connect_to_postgres,
        psycopg.Error,
        (psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction),
        "SELECT pg_is_in_recovery()",
    ),
    EngineName.MYSQL: Driver(
        _connect_to_mysql,
        pymysql.Error,
        (pymysql.OperationalError, pymysql.InterfaceError),
        "SELECT @@global.read_only",
    ),
}


def rows(session: Any, query: str) -> list[tuple[Any, ...]]:
    with session.cursor() as cursor:
        cursor.execute(query)
        return list(cursor.fetchall())
