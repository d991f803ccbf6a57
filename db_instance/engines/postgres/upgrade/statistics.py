"""Collects the planner statistics that a major upgrade has not carried over.

`pg_upgrade` 18 keeps all but extended statistics, and earlier versions keep none.
"""

from typing import Final

import psycopg
from psycopg.sql import SQL, Identifier

from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.sessions import Sessions
from runtime.clock import Clock
from runtime.loops import ErrorLog

MISSING_STATISTICS: Final = "analyze"
"""A marker file that an upgrade writes. It is empty once the statistics are complete."""

_RETRY_S: Final = 10.0

_TABLES: Final = """
SELECT nspname, relname FROM pg_class AS it JOIN pg_namespace ON pg_namespace.oid = relnamespace
 WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' AND it.oid >= 16384
   AND CASE WHEN NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = it.oid)
              OR EXISTS (SELECT FROM pg_statistic_ext AS ext WHERE stxrelid = it.oid
                            AND NOT EXISTS (SELECT FROM pg_statistic_ext_data WHERE stxoid = ext.oid))
            THEN relkind = 'p' OR pg_relation_size(it.oid) > 0 END
 ORDER BY pg_relation_size(it.oid) DESC
"""


async def complete_statistics(data: DataDirectory, sessions: Sessions, clock: Clock) -> None:
    """Analyze the tables without statistics, the largest first, if an upgrade has asked for it."""
    errors = ErrorLog("statistics.not_collected", psycopg.OperationalError, EngineError)
    while await data.read_marker(MISSING_STATISTICS):
        with errors:
            for database in await sessions.databases():
                await _analyze(sessions, database)
            return await data.write_marker(MISSING_STATISTICS, "")
        await clock.sleep(_RETRY_S)


async def _analyze(sessions: Sessions, database: str) -> None:
    skipped = ErrorLog("statistics.table_skipped", psycopg.DatabaseError, database=database)
    async with await sessions.connect_to(database) as session:
        for schema, table in await (await session.execute(_TABLES)).fetchall():
            with skipped:  # it was dropped, or the expression of one of its indexes fails
                await session.execute(SQL("ANALYZE (SKIP_LOCKED) {}").format(Identifier(schema, table)))
            if session.broken:
                raise psycopg.OperationalError(skipped.reason)
