"""The interface that Sixfold and a plain PostgreSQL share in a comparison."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, Protocol

import psycopg

from runtime.programs import POSTGRES

PROGRAMS: Final = (POSTGRES.installed / "bin").resolve()
"""PostgreSQL's programs, the same for both databases and for the client."""

HOST: Final = "127.0.0.1"


class Side(Protocol):
    """One of the databases that are compared."""

    @property
    def name(self) -> str: ...

    @property
    def dsn(self) -> str: ...

    def pids(self) -> list[int]:
        """Return the roots of this database's process trees."""
        ...

    def log_bytes(self) -> float:
        """Return the bytes of redo that one copy has received so far."""
        ...


def dsn_of(port: int, user: str, database: str, host: str = HOST) -> str:
    return f"host={host} port={port} user={user} dbname={database} connect_timeout=5"


def value_of(connection: psycopg.Connection[Any], query: str, *parameters: object) -> Any:
    """Return the first value of a query's first row."""
    (value,) = connection.execute(query, parameters).fetchone() or (None,)
    return value


@dataclass(slots=True)
class WalReplication:
    """Connections to a PostgreSQL primary and to one of its standbys."""

    writer: psycopg.Connection[Any]
    reader_dsn: str
    reader: psycopg.Connection[Any] | None = None

    def position(self) -> str:
        return str(value_of(self.writer, "SELECT pg_current_wal_flush_lsn()"))

    def has_replayed(self, position: str) -> bool:
        """Return True if the reader has replayed the position; False while it restarts, so that the restart counts
        as lag."""
        try:
            if self.reader is None or self.reader.closed:
                self.reader = psycopg.connect(self.reader_dsn, autocommit=True)
            return bool(value_of(self.reader, "SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", position))
        except psycopg.OperationalError:
            return False


@contextmanager
def wal_replication(writer_dsn: str, reader_dsn: str | None) -> Iterator[WalReplication | None]:
    if reader_dsn is None:
        yield None
        return
    with psycopg.connect(writer_dsn, autocommit=True) as writer:
        replication = WalReplication(writer, reader_dsn)
        try:
            replication.has_replayed("0/0")  # connects, unless the reader is restarting
            yield replication
        finally:
            if replication.reader is not None:
                replication.reader.close()
