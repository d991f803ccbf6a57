"""The instance's own connections to its PostgreSQL. They depend on no particular role or database.

A connection needs a login: a superuser, and a database that admits that superuser. The instance tries the names
that it has learned, and then those in the catalog files. If users have disabled every login, RESTORE_LOGIN runs in
single-user mode.
"""

from collections.abc import AsyncIterator, Iterable
from itertools import product
from typing import Final

import psycopg

from cluster.engine import Login
from db_instance.engines.postgres.configuration.local_files import PostgresLocalDirectory
from db_instance.engines.postgres.configuration.settings import own_session
from db_instance.engines.postgres.files.catalog_files import DATABASES, SUPERUSERS
from db_instance.engines.postgres.files.data import DataDirectory
from runtime.sql.postgres import SessionKind, connect_async

APPLICATION: Final = "sixfold instance"
MAINTENANCE: Final = "postgres"
"""The database that PostgreSQL creates for tools. The instance may stay connected only to this one."""

IS_OPEN: Final = "datallowconn AND datconnlimit <> -2"
"""A condition on pg_database. The limit -2 marks a database that is half dropped."""

RESTORE_LOGIN: Final = (
    "UPDATE pg_authid SET rolsuper = true, rolcanlogin = true"
    " WHERE oid = 10 AND NOT EXISTS (SELECT FROM pg_authid WHERE rolsuper AND rolcanlogin);"
    " UPDATE pg_database SET datallowconn = true"
    f" WHERE datname = current_database() AND NOT EXISTS (SELECT FROM pg_database WHERE {IS_OPEN})"
)

_BUSY: Final = ("too many clients", "connection slots", "the database system is")
"""Refusals that apply to every login. libpq gives no error code for a refused connection."""


class NoLoginAccepted(psycopg.OperationalError):
    """The server has refused every role and database that the instance knows of."""


class Sessions:
    """Opens superuser connections through the server's UNIX socket."""

    def __init__(self, folder: PostgresLocalDirectory, data: DataDirectory, port: int, major: int) -> None:
        self.hint = Login()
        """The most recent login that SQL or the writer has reported."""
        self._login = Login(database=MAINTENANCE)
        """The login that succeeded last."""
        self._folder = folder
        self._data = data
        self._port = port
        self._kind = SessionKind(own_session(major))

    async def connect(self) -> psycopg.AsyncConnection:
        """Connect to any database as a superuser. Raises psycopg.OperationalError."""
        refusals: dict[Login, psycopg.OperationalError] = {}
        async for login in self._logins():
            if login in refusals:
                continue
            try:
                connection = await self._connect_as(login)
            except psycopg.OperationalError as error:
                if refuses_everybody(error):
                    raise
                refusals[login] = error
            else:
                self._login = login
                return connection
        raise NoLoginAccepted(str(next(iter(refusals.values()))))

    async def connect_to(self, database: str) -> psycopg.AsyncConnection:
        """Connect to one database, with the role that `connect` has found."""
        return await self._connect_as(Login(self._login.user, database))

    async def databases(self) -> list[str]:
        """Return the databases that accept connections, the oldest first."""
        async with await self.connect() as session:
            found = await session.execute(f"SELECT datname FROM pg_database WHERE {IS_OPEN} ORDER BY oid")
            return [name for (name,) in await found.fetchall()]

    async def _logins(self) -> AsyncIterator[Login]:
        yield self._login
        users = [self.hint.user, *await self._data.names(SUPERUSERS)]
        databases = in_connection_order([self.hint.database, *await self._data.names(DATABASES)])
        for database, user in product(databases, users):
            yield Login(user, database)

    async def _connect_as(self, login: Login) -> psycopg.AsyncConnection:
        with self._folder.sockets() as folder:
            return await connect_async(
                self._kind,
                host=folder,
                port=self._port,
                user=login.user,
                dbname=login.database,
                application_name=APPLICATION,
            )


async def has_rows(session: psycopg.AsyncConnection, query: str, *values: object) -> bool:
    cursor = await session.execute(query, values or None)
    return await cursor.fetchone() is not None


def refuses_everybody(error: psycopg.OperationalError) -> bool:
    """Return True if a connection with another role or database would have failed, too."""
    return "FATAL" not in str(error) or any(words in str(error) for words in _BUSY)


def in_connection_order(databases: Iterable[str]) -> list[str]:
    """Sort databases into the order in which to try them. A session in a template delays CREATE DATABASE."""
    return sorted(databases, key=lambda name: (name != MAINTENANCE, name == "template0", name == "template1"))
