"""The MySQL-specific parts of the stress tests. postgres_dialect.py has the same names, and explains them."""

import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import pymysql
from pymysql.cursors import Cursor

from tests.harness.engine_processes import mysqld

PROCESSES: Final = {"mysqld": mysqld}
CHECKER: Final = "CHECK TABLE"
CHECK_IS_QUICK: Final = True
READERS: Final = 1
LITTLE_MEMORY: Final = "innodb_buffer_pool_size=64M"
LEAST_MEMORY: Final = "innodb_buffer_pool_size=6M"
BEGIN_SERIALIZABLE: Final = ("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "BEGIN")
OR_UPDATE: Final = "AS excluded ON DUPLICATE KEY UPDATE"
TABLE_KINDS: Final = ("", "", "ROW_FORMAT=COMPRESSED KEY_BLOCK_SIZE=4")
REWRITE: Final = "ALTER TABLE {} FORCE"
IS_READER: Final = "SELECT @@read_only"
TABLES: Final = "SHOW TABLES"

_GONE: Final = (0, 1053, 1317, 2003, 2006, 2013)
"""The connection is closed; a shutdown, and a statement that it interrupts; no connection; the connection is lost."""
_ROLLED_BACK: Final = (1114, 1205, 1213, 1290)
"""A full table, a lock that was not given in time, a deadlock, a server that only reads."""
_OUTSIDE_THE_GROUP: Final = (1290, 3100)
_TABLE_IS_FULL: Final = 1114

_ANY_CERTIFICATE: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_ANY_CERTIFICATE.check_hostname, _ANY_CERTIFICATE.verify_mode = False, ssl.CERT_NONE


class _Rows(Cursor):
    """A cursor that returns its rows as a list, as psycopg does."""

    def fetchall(self) -> list[tuple[Any, ...]]:
        return list(super().fetchall())


class Connection(pymysql.Connection):
    """PyMySQL's connection, with the methods of psycopg's that the stress tests use."""

    def execute(self, statement: str, values: Sequence[Any] | None = None) -> Cursor:
        cursor = self.cursor(_Rows)
        cursor.execute(statement, values)
        return cursor

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self.begin()
        try:
            yield
        except BaseException:
            if self.open:
                self.rollback()
            raise
        self.commit()

    @property
    def closed(self) -> bool:
        return not self.open

    def close(self) -> None:
        if self.open:
            super().close()

    def fileno(self) -> int:
        if (line := self._sock) is None:
            raise pymysql.InterfaceError(0, "the connection is closed")
        return line.fileno()


def connect(host: str, port: int, connect_s: int, password: str = "") -> Connection:
    login = {"password": password, "ssl": _ANY_CERTIFICATE} if password else {"ssl_disabled": True}
    limits = {"connect_timeout": connect_s, "read_timeout": connect_s}
    connection = Connection(
        host=host, port=port, user="sixfold", database="main", autocommit=True, **limits, **login
    )
    connection._read_timeout = None  # it was for the greeting, which `connect_timeout` does not cover
    return connection


def limit_statements(connection: Connection, seconds: float) -> None:
    connection.execute(
        "SET max_execution_time = %s, innodb_lock_wait_timeout = %s", (int(1000 * seconds), int(seconds))
    )


def position(connection: Connection) -> str:
    """The GTIDs of all transactions that the server has."""
    return "".join(connection.execute("SELECT @@global.gtid_executed").fetchone()[0].split())


def check(connection: Connection) -> list[str]:
    """What is damaged in any table or index, the server's own tables included."""
    tables = connection.execute(
        "SELECT table_schema, table_name FROM information_schema.tables WHERE engine = 'InnoDB'"
    ).fetchall()
    names = ", ".join(".".join(f"`{part.replace('`', '``')}`" for part in table) for table in tables)
    lines = connection.execute(f"CHECK TABLE {names} EXTENDED").fetchall()
    return [f"{table}: {kind}: {text}" for table, _, kind, text in lines if (kind, text) != ("status", "OK")]


def _number(error: pymysql.Error) -> int:
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0


def code(error: pymysql.Error) -> str:
    return str(_number(error) or "no answer")


def is_gone(error: pymysql.Error) -> bool:
    return _number(error) in _GONE


def is_full(error: pymysql.Error) -> bool:
    return _number(error) == _TABLE_IS_FULL


def leaves_doubt(error: pymysql.Error) -> bool:
    return _number(error) not in _ROLLED_BACK


# Only with several writers


def is_conflict(error: pymysql.Error) -> bool:
    """Another writer has won, and the transaction is rolled back everywhere."""
    return _number(error) in (1213, 3101) or (_number(error) == 1180 and "error 149" in error.args[1])


def is_outside_the_group(error: pymysql.Error) -> bool:
    return _number(error) in _OUTSIDE_THE_GROUP
