"""Removes the values that a script has replaced from the table files and the WAL of a staging clone.

PostgreSQL gives both to any role that may replicate. The staging clone's instance has turned off everything that
would keep them (db_instance/engines/postgres/configuration/settings.py).
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import psycopg

from cluster.errors import CommandFailed
from operations.history.engine import Server
from operations.postgres.staging import connect_to_any, databases
from runtime.loops import poll_until_blocking

Changes = Mapping[int, Mapping[int, str]]
"""By the OIDs of a database and of its table: a value that differs after the table has got old row versions."""

_CHANGES: Final = """
SELECT oid, concat_ws(' ', pg_stat_get_tuples_updated(oid), pg_stat_get_tuples_deleted(oid),
         (SELECT count(*) FROM pg_attribute WHERE attrelid = pg_class.oid AND attisdropped))
  FROM pg_class
 WHERE relkind IN ('r', 'm') AND relpersistence <> 't'
   AND (oid >= 16384 OR relname IN ('pg_authid', 'pg_largeobject', 'pg_user_mapping'))"""
_UNCHANGED: Final = "0 0 0"
_OWN_OID: Final = "SELECT oid FROM pg_database WHERE datname = current_database()"
_SEES_OLD_ROWS: Final = """
SELECT FROM pg_stat_activity
 WHERE pid <> pg_backend_pid() AND greatest(age(backend_xmin), age(backend_xid)) > age(%s::xid8::xid)
 UNION ALL SELECT FROM pg_prepared_xacts"""
_EARLIER_WAL: Final = (
    "SELECT FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}' AND substr(name, 9, 16) <= substr(%s, 9)"
)
_WAIT_S_MAX: Final = 30.0


def changes(server: Server) -> Changes:
    return {_oid(session): _changes_in(session) for _, session in databases(server) if session is not None}


def erase(server: Server, before: Changes) -> None:
    """Rewrite the tables that have changed since `before`, and then remove all earlier WAL. Raises psycopg.Error."""
    with connect_to_any(server) as session:
        session.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        [(now,)] = session.execute("SELECT pg_current_xact_id()::text")
        _wait(
            lambda: not session.execute(_SEES_OLD_ROWS, [now]).rowcount,
            "a transaction is still open or prepared",
        )
    for _, each in databases(server):
        if each is not None:
            _rewrite(each, before.get(_oid(each)))
    with connect_to_any(server) as session:
        [(last,)] = session.execute("SELECT pg_walfile_name(pg_switch_wal() - 1)")

        def is_removed() -> bool:
            session.execute("CHECKPOINT")
            return not session.execute(_EARLIER_WAL, [last]).rowcount

        _wait(is_removed, "PostgreSQL keeps its earlier WAL")


def _rewrite(session: psycopg.Connection[Any], before: Mapping[int, str] | None) -> None:
    """`before` is None in a database that the script has created: as a copy, it has its template's old row versions."""
    found = _changes_in(session).items()
    changed = [oid for oid, value in found if before is None or value != before.get(oid, _UNCHANGED)]
    names = session.execute("SELECT unnest(%s::oid[])::regclass::text", [changed]).fetchall()
    for (table,) in (*names, ("pg_statistic",), ("pg_statistic_ext_data",)):
        session.execute(f"VACUUM FULL {table}")


def _oid(session: psycopg.Connection[Any]) -> int:
    [(oid,)] = session.execute(_OWN_OID)
    return int(oid)


def _changes_in(session: psycopg.Connection[Any]) -> dict[int, str]:
    return dict(session.execute(_CHANGES).fetchall())


def _wait(is_done: Callable[[], bool], obstacle: str) -> None:
    if not poll_until_blocking(is_done, 0.1, _WAIT_S_MAX):
        raise CommandFailed(
            f"cannot remove the old values after the script, so nothing was changed: {obstacle}"
        )
