"""Replaces PostgreSQL's planner statistics after a masking script, because `pg_stats` shows sampled values."""

from typing import Final

import psycopg

from operations.errors import CommandFailed
from operations.history.engine import Server
from operations.postgres.connections import connect

_DATABASES: Final = "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2"
_FORGET: Final = "DELETE FROM pg_statistic; DELETE FROM pg_statistic_ext_data"
"""ANALYZE alone keeps the statistics of a table that is now empty. Catalogs such as pg_largeobject hold user data too."""
_TABLES: Final = """SELECT oid::regclass::text FROM pg_class
 WHERE relkind IN ('r', 'p', 'm') AND NOT relispartition AND relpersistence <> 't'"""


def renew_statistics(server: Server) -> None:
    try:
        with connect(server) as first:
            for (name,) in first.execute(_DATABASES):
                with connect(server._replace(login=server.login._replace(database=name))) as session:
                    session.execute(_FORGET)
                    for (table,) in session.execute(_TABLES):
                        session.execute(f"ANALYZE {table}")
            first.execute("CHECKPOINT")  # also makes the script's asynchronous commits durable
    except psycopg.Error as error:
        raise CommandFailed(
            f"cannot renew the statistics after the script, so nothing was changed: {error}"
        ) from error
