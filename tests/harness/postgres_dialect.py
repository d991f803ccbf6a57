"""The PostgreSQL-specific parts of the stress tests. mysql_dialect.py has the same names."""

import os
import subprocess
from typing import Any, Final

import psycopg

from db_instance.engines.postgres.binaries import find_binaries
from tests.harness.engine_processes import backends, postmaster

Connection = psycopg.Connection[Any]

PROCESSES: Final = {"postmaster": postmaster, "backend": backends}
CHECKER: Final = "pg_amcheck"
CHECK_IS_QUICK: Final = False
READERS: Final = 0
"""The default number of readers in a stress test."""
LITTLE_MEMORY: Final = "shared_buffers=32MB"
LEAST_MEMORY: Final = "shared_buffers=2MB"
BEGIN_SERIALIZABLE: Final = ("BEGIN ISOLATION LEVEL SERIALIZABLE",)
OR_UPDATE: Final = "ON CONFLICT (id) DO UPDATE SET"
"""After an INSERT. `excluded` names the new row."""
TABLE_KINDS: Final = ("",)
"""After a CREATE TABLE."""
REWRITE: Final = "VACUUM FULL {}"
IS_READER: Final = "SELECT pg_is_in_recovery()"
TABLES: Final = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"

_CHECK_S_MAX: Final = 300.0
_UNKNOWN_CLASSES: Final = ("08", "57")
"""Connection exceptions; operator interventions: a cancelled or shut down COMMIT may have been one already."""


def connect(host: str, port: int, connect_s: int, password: str = "") -> Connection:
    """With a password, the connection uses TLS."""
    login = {"password": password, "sslmode": "require"} if password else {}
    return psycopg.connect(
        host=host,
        port=port,
        user="sixfold",
        dbname="main",
        connect_timeout=connect_s,
        autocommit=True,
        **login,
    )


def limit_statements(connection: Connection, seconds: float) -> None:
    connection.execute(f"SET statement_timeout = {int(1000 * seconds)}")


def position(connection: Connection) -> str:
    """What a reader must have in common with its writer, besides the rows: nothing."""
    return ""


def check(connection: Connection) -> list[str]:
    """What is damaged in any table or index of any database. A reader has the writer's pages, and is not checked."""
    if connection.execute(IS_READER).fetchone() == (True,):
        return []
    found = connection.info
    where = {"PGHOST": found.host, "PGPORT": str(found.port), "PGPASSWORD": found.password}
    result = subprocess.run(
        [find_binaries(None).folder / "pg_amcheck", "--all", "--install-missing", "--heapallindexed"],
        env={**os.environ, "PGUSER": "sixfold", "PGDATABASE": "main", **where},
        capture_output=True,
        text=True,
        timeout=_CHECK_S_MAX,
    )
    if result.returncode == 0:
        return []
    return (result.stdout + result.stderr).splitlines() or [f"pg_amcheck ended with {result.returncode}"]


def code(error: psycopg.Error) -> str:
    return error.sqlstate or "no answer"


def is_gone(error: psycopg.Error) -> bool:
    """The server has ended, or does not serve yet."""
    return isinstance(error, psycopg.OperationalError)


def is_full(error: psycopg.Error) -> bool:
    return isinstance(error, psycopg.errors.DiskFull)


def leaves_doubt(error: psycopg.Error) -> bool:
    """A commit that ends with this error may have happened."""
    return error.sqlstate is None or error.sqlstate.startswith(_UNKNOWN_CLASSES)
