"""The instance's own connections to its PostgreSQL. They need no particular role or database.

A *door* is a superuser together with a database that admits the superuser. The instance tries the names that it has learnt,
then those in the catalog's files. If users have closed every door, OPEN_A_DOOR runs in single-user mode.
"""

from collections.abc import AsyncIterator, Iterable
from itertools import product
from typing import Final

import psycopg

from cluster.engine import Login
from db_instance.engines.postgres.catalog_files import DATABASES, SUPERUSERS
from db_instance.engines.postgres.data import DataDirectory
from db_instance.engines.postgres.local_files import PostgresLocalDirectory
from db_instance.engines.postgres.settings import own_session

APPLICATION: Final = "sixfold instance"
MAINTENANCE: Final = "postgres"
"""The database that PostgreSQL makes for tools. Only there may the instance stay connected."""

IS_OPEN: Final = "datallowconn AND datconnlimit <> -2"
"""A condition on pg_database. The limit -2 marks a database that is half dropped."""

RESTORE_LOGIN: Final = (
    "UPDATE pg_authid SET rolsuper = true, rolcanlogin = true"
    " WHERE oid = 10 AND NOT EXISTS (SELECT FROM pg_authid WHERE rolsuper AND rolcanlogin);"
    " UPDATE pg_database SET datallowconn = true"
    f" WHERE datname = current_database() AND NOT EXISTS (SELECT FROM pg_database WHERE {IS_OPEN})"
)

_BUSY: Final = ("too many clients", "connection slots", "the database system is")
"""Refusals that hold for every door. libpq gives no error code for a refused connection."""


class DoorsClosed(psycopg.OperationalError):
    """The server has refused every role and database that the instance knows of."""


class Sessions:
    def __init__(self, folder: PostgresLocalDirectory, data: DataDirectory, port: int, major: int) -> None:
        self.hint = Login()
        """The newest names that SQL or the writer has told."""
        self._door = Login(database=MAINTENANCE)
        """The door that was open last."""
        self._folder = folder
        self._data = data
        self._port = port
        settings = {**own_session(major), "role": "none"}
        self._options = " ".join(f"--{name}={value}".replace(" ", "\\ ") for name, value in settings.items())

    async def connect(self) -> psycopg.AsyncConnection:
        """Enter any database as a superuser. Raises psycopg.OperationalError."""
        refusals: dict[Login, psycopg.OperationalError] = {}
        async for door in self._doors():
            if door in refusals:
                continue
            try:
                connection = await self._enter(door)
            except psycopg.OperationalError as error:
                if refuses_everybody(error):
                    raise
                refusals[door] = error
            else:
                self._door = door
                return connection
        raise DoorsClosed(str(next(iter(refusals.values()))))

    async def connect_to(self, database: str) -> psycopg.AsyncConnection:
        """Enter one database, with the role that `connect` has found."""
        return await self._enter(Login(self._door.user, database))

    async def _doors(self) -> AsyncIterator[Login]:
        yield self._door
        users = [self.hint.user, *await self._data.names(SUPERUSERS)]
        databases = least_disturbing([self.hint.database, *await self._data.names(DATABASES)])
        for database, user in product(databases, users):
            yield Login(user, database)

    async def _enter(self, door: Login) -> psycopg.AsyncConnection:
        with self._folder.sockets() as folder:
            return await psycopg.AsyncConnection.connect(
                host=folder,
                port=self._port,
                user=door.user,
                dbname=door.database,
                application_name=APPLICATION,
                options=self._options,
                autocommit=True,
            )


def refuses_everybody(error: psycopg.OperationalError) -> bool:
    """Would a connection with another role or database have failed, too?"""
    return "FATAL" not in str(error) or any(words in str(error) for words in _BUSY)


def least_disturbing(databases: Iterable[str]) -> list[str]:
    """The order in which to try databases. A session in a template delays CREATE DATABASE."""
    return sorted(databases, key=lambda name: (name != MAINTENANCE, name == "template0", name == "template1"))
