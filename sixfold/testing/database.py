"""A PostgreSQL database for one test, copied from a template in the same server."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import urlsplit

from psycopg import errors, sql

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from sixfold.testing.cluster import Cluster
from sixfold.testing.drivers import DRIVERS
from volume.limits import MIB

_OWNER: Final = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()"

_FILE_COPY_BYTES_MIN: Final = 64 * MIB
"""FILE_COPY writes the data once instead of twice, but syncs each file. Its replay is safe, as a template never changes."""


class Database:
    """The address of one database of a cluster."""

    def __init__(self, cluster: Cluster, database: str) -> None:
        self.url: Final = urlsplit(cluster.url)._replace(path=f"/{database}").geturl()
        self.engine: Final = cluster.engine
        self.host: Final = cluster.host
        self.port: Final = cluster.port
        self.user: Final = cluster.user
        self.database: Final = database

    def connect(self) -> Any:
        """Return a new psycopg connection in autocommit mode."""
        return DRIVERS[self.engine].connect(self.url)


class Template:
    """A copy of a cluster's database that takes no connections, so that it can be copied at any time."""

    def __init__(self, cluster: Cluster) -> None:
        if cluster.engine is not EngineName.POSTGRES:
            raise CommandFailed(
                "MySQL has no template databases: use sixfold_clone instead of sixfold_database"
            )
        self._cluster = cluster
        self.name: Final = f"template_{secrets.token_hex(4)}"
        with cluster.connect() as session:
            (self._owner,) = session.execute(_OWNER).fetchone()
            try:
                self._create(session, self.name, cluster.database, "ALLOW_CONNECTIONS false")
            except errors.ObjectInUse:
                raise CommandFailed(
                    f"sixfold_database cannot copy {cluster.database} while it has other connections:"
                    " close them after the preparation, as with SQLAlchemy's `engine.dispose()`"
                ) from None
            except errors.InsufficientPrivilege:
                raise CommandFailed(
                    f"sixfold_database needs a role that owns {cluster.database} and has CREATEDB:"
                    f" grant that to {cluster.user}, or use sixfold_clone"
                ) from None
            (size,) = session.execute("SELECT pg_database_size(%s)", [self.name]).fetchone()
        self._strategy = "STRATEGY FILE_COPY" if size >= _FILE_COPY_BYTES_MIN else ""

    @contextmanager
    def database(self) -> Iterator[Database]:
        """Yield a new copy, and drop it at the end of the block, even if it has connections."""
        name = f"test_{secrets.token_hex(4)}"
        with self._cluster.connect() as session:
            self._create(session, name, self.name, self._strategy)
        try:
            yield Database(self._cluster, name)
        finally:
            if name not in self._cluster.commands.kept:
                with self._cluster.connect() as session:
                    session.execute(f"DROP DATABASE {name} WITH (FORCE)")

    def _create(self, session: Any, name: str, template: str, options: str) -> None:
        names = map(sql.Identifier, (name, template, self._owner))
        session.execute(
            sql.SQL("CREATE DATABASE {} TEMPLATE {} OWNER {} {}").format(*names, sql.SQL(options))
        )
