"""psycopg, asyncpg and PyMySQL behind one small interface, for threads."""

import asyncio
from typing import Any, Final

import asyncpg
import psycopg
import pymysql

from cluster.engine import EngineName
from tests.harness import mysql_dialect

WAIT_S: Final = 90
ERRORS: Final = (
    psycopg.Error,
    pymysql.Error,
    OSError,
    asyncpg.PostgresError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
)

_MISSING: Final = ("26000", "42P01", "1146", "1243")
"""No such prepared statement, or no such table."""


def code_of(error: Exception) -> str:
    if isinstance(error, pymysql.Error):
        return str(error.args[0])
    return getattr(error, "sqlstate", None) or type(error).__name__


def says_state_is_missing(error: Exception) -> bool:
    return code_of(error) in _MISSING


class Psycopg:
    """A psycopg connection."""

    name = "psycopg"

    def __init__(self, host: str, port: int) -> None:
        login = {"user": "sixfold", "dbname": "main", "connect_timeout": WAIT_S}
        self._connection = psycopg.connect(host=host, port=port, autocommit=True, **login)

    def run(self, sql: str) -> Any:
        """The first value of the answer, if there is one."""
        cursor = self._connection.execute(sql, prepare=False)
        return cursor.fetchall()[0][0] if cursor.description else None

    def insert(self, number: int) -> None:
        self._connection.execute("INSERT INTO done (n) VALUES (%s::int)", [number], prepare=True)

    def close(self) -> None:
        self._connection.close()


class Asyncpg:
    """An asyncpg connection with its own event loop."""

    name = "asyncpg"

    def __init__(self, host: str, port: int) -> None:
        self._loop = asyncio.new_event_loop()
        login = {"user": "sixfold", "database": "main", "timeout": WAIT_S}
        try:
            self._connection = self._loop.run_until_complete(asyncpg.connect(host=host, port=port, **login))
        except BaseException:
            self._loop.close()
            raise

    def run(self, sql: str) -> Any:
        has_rows = sql.startswith(("SELECT", "EXECUTE"))
        ask = self._connection.fetchval if has_rows else self._connection.execute
        return self._loop.run_until_complete(ask(sql))

    def insert(self, number: int) -> None:
        self._loop.run_until_complete(self._connection.execute("INSERT INTO done (n) VALUES ($1)", number))

    def close(self) -> None:
        self._connection.terminate()
        self._loop.run_until_complete(asyncio.sleep(0))  # the loop closes the socket
        self._loop.close()


class PyMySql:
    """A PyMySQL connection."""

    name = "PyMySQL"

    def __init__(self, host: str, port: int) -> None:
        self._connection = mysql_dialect.connect(host, port, WAIT_S)

    def run(self, sql: str) -> Any:
        cursor = self._connection.execute(sql)
        return cursor.fetchall()[0][0] if cursor.description else None

    def insert(self, number: int) -> None:
        self._connection.execute("INSERT INTO done (n) VALUES (%s)", [number])

    def close(self) -> None:
        self._connection.close()


Driver = Psycopg | Asyncpg | PyMySql
DRIVERS: Final = {EngineName.POSTGRES: (Psycopg, Asyncpg), EngineName.MYSQL: (PyMySql,)}
