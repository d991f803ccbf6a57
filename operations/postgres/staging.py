"""What Sixfold does in PostgreSQL's staging clone before and after the script. The functions raise `ERROR`."""

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg import sql

from operations.history.engine import Server
from operations.postgres.connections import connect, in_database

ERROR: Final = psycopg.Error

_DATABASES: Final = """SELECT datname, datallowconn FROM pg_database
 WHERE datconnlimit <> -2 AND (datallowconn OR datname <> 'template0')"""
_FORGET: Final = "DELETE FROM pg_statistic; DELETE FROM pg_statistic_ext_data"
"""ANALYZE alone keeps the statistics of a table that is now empty. Catalogs such as pg_largeobject hold user data too."""
_TABLES: Final = """SELECT oid::regclass::text FROM pg_class
 WHERE relkind IN ('r', 'p', 'm') AND NOT relispartition AND relpersistence <> 't'"""
_FINGERPRINT: Final = """
SELECT sum(hashtextextended(concat_ws(' ', oid, relfilenode,
         pg_stat_get_tuples_inserted(oid), pg_stat_get_tuples_updated(oid), pg_stat_get_tuples_deleted(oid),
         (SELECT count(*) FROM pg_attribute WHERE attrelid = pg_class.oid AND attisdropped), relnatts), 0))
  FROM pg_class
 WHERE relkind IN ('r', 'm') AND relpersistence <> 't'
   AND (oid >= 16384 OR oid = 'pg_largeobject'::regclass AND EXISTS (SELECT FROM pg_largeobject_metadata))
   AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = pg_class.tableoid AND objid = pg_class.oid AND deptype = 'e')"""
"""It omits the database's name, so that renaming or copying a database is no change."""
_OTHER_SESSIONS: Final = """SELECT 1 FROM pg_stat_activity
 WHERE datname = current_database() AND application_name LIKE 'sixfold%' AND client_addr IS NOT NULL
   AND pid <> pg_backend_pid()"""
_EXIT_S_MAX: Final = 10.0


def has_database(server: Server, name: str) -> bool:
    with connect_to_any(server) as session:
        return bool(session.execute("SELECT FROM pg_database WHERE datname = %s::name", [name]).rowcount)


def roll_back_prepared(server: Server) -> int:
    """Roll back all prepared transactions, and return their number."""
    with connect(server) as first:
        found = first.execute("SELECT database, gid FROM pg_prepared_xacts").fetchall()
    for database, id in found:
        with connect(in_database(server, database)) as session:
            session.execute(sql.SQL("ROLLBACK PREPARED {}").format(id))
    return len(found)


def fingerprints(server: Server) -> dict[str, str]:
    """For each database that may have tables, return a value that changes when a statement changes one of them."""
    found = {}
    for name, session in databases(server):
        if session is None:
            found[name] = f"{name} admits no connections"
            continue
        deadline_s = time.monotonic() + _EXIT_S_MAX
        while session.execute(_OTHER_SESSIONS).rowcount and time.monotonic() < deadline_s:
            time.sleep(0.02)  # a session publishes its last counters when it exits
        [(value,)] = session.execute(_FINGERPRINT)
        if value is not None:
            found[name] = str(value)
    return found


def renew_statistics(server: Server) -> None:
    """Replace the planner's statistics, because `pg_stats` shows sampled values."""
    for _, session in databases(server):
        if session is not None:
            session.execute(_FORGET)
            for (table,) in session.execute(_TABLES):
                session.execute(f"ANALYZE {table}")
    with connect_to_any(server) as last:
        last.execute("CHECKPOINT")  # also makes the script's asynchronous commits durable


def databases(server: Server) -> Iterator[tuple[str, psycopg.Connection[Any] | None]]:
    """Yield each database, with a session if it admits one."""
    with connect_to_any(server) as first:
        found = first.execute(_DATABASES).fetchall()
    for name, is_open in found:
        if is_open:
            with connect(in_database(server, name)) as session:
                yield name, session
        else:
            yield name, None


def connect_to_any(server: Server) -> psycopg.Connection[Any]:
    """The script may have dropped or renamed the default database."""
    try:
        return connect(server)
    except psycopg.OperationalError:
        for name in ("postgres", "template1"):
            with suppress(psycopg.OperationalError):
                return connect(in_database(server, name))
        raise
