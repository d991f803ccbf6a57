"""Finds the tables, views and indexes that do not work. An upgrade asks both versions, and compares their answers."""

from collections.abc import Mapping
from typing import Final

import psycopg
from psycopg.sql import SQL, Literal

from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.sessions import Sessions

_NAMED_MAX: Final = 5

# Views are only planned, because running them may take any time. The last column says whether PostgreSQL runs the
# statement as maintenance, for which version 17 restricts the search path.
_PROBES: Final = """
WITH it AS (
    SELECT oid, oid::regclass AS name, relkind, relispopulated, relowner::regrole::text AS owner FROM pg_class
    WHERE oid >= 16384 AND relpersistence <> 't'
)
SELECT 'the table ' || name, owner, format('SELECT * FROM ONLY %s WHERE ctid < ''(1,0)'' LIMIT 1', name), false
FROM it WHERE relkind = 'r' OR (relkind = 'm' AND relispopulated)
UNION ALL
SELECT 'the view ' || name, owner, format('EXPLAIN SELECT * FROM %s', name), false FROM it WHERE relkind = 'v'
UNION ALL
SELECT 'refreshing ' || name, owner, 'EXPLAIN ' || pg_get_viewdef(oid), true FROM it WHERE relkind = 'm'
UNION ALL
SELECT 'rebuilding ' || name, owner, format(
    'SELECT %s FROM ONLY %s WHERE ctid < ''(1,0)'' AND (%s) LIMIT 1',
    pg_get_expr(indexprs, indrelid), indrelid::regclass, coalesce(pg_get_expr(indpred, indrelid), 'true')
), true FROM it JOIN pg_index ON indexrelid = oid WHERE relkind = 'i' AND num_nonnulls(indexprs, indpred) > 0
"""
_SEARCH_PATH: Final = """
SELECT coalesce((
    SELECT substr(setting, length('search_path=') + 1) FROM pg_db_role_setting, unnest(setconfig) setting
    WHERE setrole = 0 AND starts_with(setting, 'search_path=')
        AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())
), '"$user", public')
"""
_SESSION: Final = """
SET session_replication_role = replica; SET check_function_bodies = off; SET statement_timeout = '30s';
SELECT set_config(name, 'foreign-table', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'
"""
"""The last setting keeps the planner from contacting foreign servers."""
_AS_OWNER: Final = SQL("""
BEGIN; CREATE FUNCTION pg_temp.probe() RETURNS void LANGUAGE sql SECURITY DEFINER AS {statement};
ALTER FUNCTION pg_temp.probe OWNER TO {owner};
SELECT set_config('search_path', {path}, true); SELECT pg_temp.probe(); ROLLBACK
""")
"""The statement may call its owner's functions, which must not run as a superuser."""


async def failures(sessions: Sessions) -> dict[str, str]:
    """Return the error of each object that does not work. Raises psycopg.Error."""
    found = {}
    for database in await sessions.databases():
        async with await sessions.connect_to(database) as session:
            await session.execute(_SESSION)
            [(usual_path,)] = await (await session.execute(_SEARCH_PATH)).fetchall()
            restricts = session.info.server_version >= 170000
            for what, owner, statement, is_maintenance in await (await session.execute(_PROBES)).fetchall():
                path = "pg_catalog, pg_temp" if is_maintenance and restricts else usual_path
                probe = _AS_OWNER.format(statement=Literal(statement), owner=SQL(owner), path=Literal(path))
                try:
                    await session.execute(probe)
                except psycopg.Error as error:
                    found[f"{what} in {database}"] = error.diag.message_primary or str(error)
                    await session.execute("ROLLBACK")
    return found


def refuse_new_failures(before: Mapping[str, str], after: Mapping[str, str], major: int) -> None:
    """Raise EngineError if something has stopped working."""
    if not (broken := sorted(after.keys() - before.keys())):
        return
    named = "; ".join(f"{each} fails: {after[each]}" for each in broken[:_NAMED_MAX])
    more = f"; and {len(broken) - _NAMED_MAX} more" if len(broken) > _NAMED_MAX else ""
    raise EngineError(
        f"in version {major}, {named}{more}. Change or drop these objects first. From version 17 on, a function that"
        " an index or a materialized view calls may need ALTER FUNCTION ... SET search_path"
    )
