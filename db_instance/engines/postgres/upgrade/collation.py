"""Keeps queries from using indexes that were built with another collation version, or other case folding.

PostgreSQL records the version of each collation, but only warns when it changes. The instance marks the affected
indexes as invalid, and records the new version in the same transaction. PostgreSQL maintains such an index but
reads nothing from it, and REINDEX makes it valid again. `indcheckxmin` distinguishes these marks from those of
CREATE INDEX CONCURRENTLY.
"""

from collections.abc import Collection
from typing import Final

from cluster.engine import StaleIndex
from db_instance.engines.postgres.sessions import Sessions

_MARK: Final = """
WITH used AS MATERIALIZED (
    SELECT indexrelid, unnest(indcollation::oid[] || ARRAY(
             SELECT (regexp_matches(concat(indexprs, indpred), ':inputcollid ([0-9]+)', 'g'))[1]::oid)) AS rules
      FROM pg_index WHERE indexrelid >= 16384
), of_database AS (
    UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
     WHERE datname = current_database() AND datcollversion <> pg_database_collation_actual_version(oid)
    RETURNING '"default"'::regcollation::oid
), named AS (
    UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
     WHERE CASE WHEN (%s AND collprovider = 'i') OR oid IN (SELECT rules FROM used)
                THEN collversion <> pg_collation_actual_version(oid) END
    RETURNING oid
)
UPDATE pg_index SET indisvalid = false, indcheckxmin = true
 WHERE indisvalid
   AND indexrelid IN (SELECT indexrelid FROM used WHERE rules IN (TABLE of_database UNION TABLE named))
   AND (SELECT relkind = 'i' AND relpersistence <> 't' FROM pg_class WHERE oid = indexrelid)
"""

_MARKED: Final = """
SELECT current_database(), nspname, relname
  FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid JOIN pg_namespace ON pg_namespace.oid = relnamespace
 WHERE indcheckxmin AND indisready AND NOT indisvalid ORDER BY 2, 3
"""

CASE_FOLDING_MAJOR: Final = 18
"""From this version on, text search and pg_trgm fold case with the database's provider, not with the C library."""
FOLDS_DIFFERENTLY: Final = (
    "(SELECT datlocprovider <> 'c' FROM pg_database WHERE datname = current_database())"
)
CASE_FOLDING_INDEXES: Final = f"""
WITH RECURSIVE folding AS (
    SELECT oid, proname FROM pg_proc
     WHERE prorettype IN ('tsvector'::regtype, 'tsquery'::regtype) OR probin ~ 'pg_trgm'
        OR proname IN ('ts_lexize', 'ts_headline', 'ts_match_tt', 'ts_match_tq')
    UNION
    SELECT caller.oid, caller.proname FROM folding JOIN written caller ON strpos(body, lower(folding.proname)) > 0
), written AS MATERIALIZED (
    SELECT oid, proname, lower(coalesce(pg_get_function_sqlbody(oid), prosrc)) AS body FROM pg_proc
     WHERE oid >= 16384 AND probin IS NULL AND provolatile = 'i'
)
SELECT indexrelid FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
 WHERE indexrelid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND {FOLDS_DIFFERENTLY}
   AND (indclass::oid[] && ARRAY(SELECT oid FROM pg_opclass WHERE opcname ~ '_(trgm|ltree)_ops$')
        OR ARRAY(SELECT (regexp_matches(concat(indexprs, indpred), ':(?:op)?funcid ([0-9]+)', 'g'))[1]::oid)
           && ARRAY(SELECT oid FROM folding))
"""
"""The indexes whose entries depend on that, also through users' functions."""


async def mark_case_folding_indexes(sessions: Sessions) -> None:
    """Mark these indexes as invalid in every database. Raises psycopg.Error."""
    for database in await sessions.databases():
        async with await sessions.connect_to(database) as session:
            await session.execute(
                "UPDATE pg_index SET indisvalid = false, indcheckxmin = true"
                f" WHERE indexrelid IN ({CASE_FOLDING_INDEXES})"
            )


async def mark_stale_indexes(
    sessions: Sessions, *, new_icu: bool = False, only: Collection[str] = ()
) -> tuple[StaleIndex, ...]:
    """Mark stale indexes as invalid, and return all that await a rebuild. Raises psycopg.Error.

    With `new_icu`, also record the versions of collations that no index uses. `only` names the databases to check;
    it is empty for all.
    """
    databases = set(await sessions.databases())
    found = []
    for database in sorted(only if only and databases.issuperset(only) else databases):
        async with await sessions.connect_to(database) as session:
            await session.execute(_MARK, [new_icu])
            found += [StaleIndex(*row) for row in await (await session.execute(_MARKED)).fetchall()]
    return tuple(found)
