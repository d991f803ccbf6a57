"""Finds what an upgrade to a later release series would refuse or break, and checks the upgraded data."""

from collections.abc import AsyncIterator, Sequence
from contextlib import closing
from typing import Final

from pymysql.constants import ER

from cluster.engines.mysql_functions import removed_functions
from cluster.engines.mysql_names import quote_name
from db_instance.engines.engine import EngineError
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.binaries import MysqlVersion
from db_instance.engines.mysql.configuration.accounts import ADMIN_MARK
from db_instance.engines.mysql.sessions import SqlError, SqlSession, root_session

_NAMES_MAX: Final = 10
_CONNECTION_ERRORS: Final = (0, *range(2000, 3000))
_OF_USERS: Final = "NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')"

_OLD_ACCOUNTS: Final = f"""
SELECT concat(quote(user), '@', quote(host)) AS name FROM mysql.user
 WHERE plugin = 'mysql_native_password' AND account_locked = 'N'
   AND (host = '%' AND {ADMIN_MARK} = concat(substring_index({ADMIN_MARK}, ' ', 2), ' native ', user)) IS NOT TRUE
 ORDER BY 1 LIMIT {_NAMES_MAX}
"""
"""The admin is left out if its instance has chosen that method, because the instance will also change it."""

_CODE: Final = (
    ("column", "columns", "table_schema", "table_name, column_name", "generation_expression"),
    ("column", "columns", "table_schema", "table_name, column_name", "column_default"),
    ("index", "statistics", "table_schema", "table_name, index_name", "expression"),
    ("constraint", "check_constraints", "constraint_schema", "constraint_name", "check_clause"),
    ("view", "views", "table_schema", "table_name", "view_definition"),
    ("routine", "routines", "routine_schema", "routine_name", "routine_definition"),
    ("trigger", "triggers", "trigger_schema", "trigger_name", "action_statement"),
    ("event", "events", "event_schema", "event_name", "event_definition"),
)
"""Where information_schema has users' SQL: the kind of object, the view, and its columns."""

_SPATIAL_INDEXES: Final = f"""
SELECT concat_ws('.', table_schema, table_name, index_name) AS name FROM information_schema.statistics
 WHERE index_type = 'SPATIAL' AND table_schema {_OF_USERS} ORDER BY 1
"""
_SPATIAL_FIXES: Final = {(8, 0): MysqlVersion(8, 0, 41), (8, 4): MysqlVersion(8, 4, 4)}
"""Earlier releases can corrupt a spatial index. The release notes advise creating it again with the upgrade."""

_RELATIONS: Final = f"""
SELECT table_schema AS db, table_name AS name FROM information_schema.tables
 WHERE table_schema {_OF_USERS} AND (%s OR table_type = 'VIEW') ORDER BY 1, 2
"""


async def upgrade_obstacles(
    folder: LocalDirectory, old: MysqlVersion, new: MysqlVersion, *, keeps_native_passwords: bool
) -> list[str]:
    """Return a sentence for each kind of obstacle, with the way out. Raises SqlError."""
    with closing(root_session(folder)) as session:
        accounts = [row["name"] for row in await session.query(_OLD_ACCOUNTS)]
        prepared = len(await session.query("XA RECOVER CONVERT XID"))
        calls = [each async for each in _removed_calls(session, old, new)]
        spatial = [row["name"] for row in await session.query(_SPATIAL_INDEXES)]
        views = [each async for each in _failures_to_open(session, with_tables=False)]
    found = []
    if accounts and not keeps_native_passwords:
        found.append(
            f"the accounts {', '.join(accounts)} could no longer log in with mysql_native_password: run ALTER USER"
            " ... IDENTIFIED WITH caching_sha2_password BY ... for each"
        )
    if prepared:
        found.append(
            f"prepared XA transactions are open ({prepared}): list them with XA RECOVER, and end them with XA COMMIT"
            " or XA ROLLBACK"
        )
    if calls:
        found.append(
            f"MySQL {new} lacks functions that are in use ({_some_of(calls)}): change those definitions, for example"
            " to SHA2()"
        )
    if spatial and _corrupts_spatial_indexes(old) and not _corrupts_spatial_indexes(new):
        found.append(
            f"MySQL {old} may have corrupted the spatial indexes {_some_of(spatial)}: drop them, and create them"
            " again after the upgrade"
        )
    if views:
        found.append(
            f"the upgrade cannot check views that fail already ({_some_of(views)}): repair or drop them"
        )
    return found


async def check_upgraded(session: SqlSession) -> None:
    """Raise EngineError unless every table and view opens in the new version."""
    if failures := [each async for each in _failures_to_open(session, with_tables=True)]:
        raise EngineError(f"the new version cannot open {_some_of(failures)}: change or drop them first")


def _corrupts_spatial_indexes(version: MysqlVersion) -> bool:
    return version < _SPATIAL_FIXES.get(version.series, MysqlVersion(9, 2, 0))


async def _removed_calls(session: SqlSession, old: MysqlVersion, new: MysqlVersion) -> AsyncIterator[str]:
    for kind, view, schema, names, code in _CODE:
        for row in await session.query(
            f"SELECT concat_ws('.', {schema}, {names}) AS name, CONVERT({code} USING utf8mb4) AS code"
            f" FROM information_schema.{view} WHERE {schema} {_OF_USERS} AND locate('(', {code}) ORDER BY 1"
        ):
            if functions := removed_functions(row["code"], old.series, new.series):
                yield f"{' and '.join(functions)} in the {kind} {row['name']}"


async def _failures_to_open(session: SqlSession, *, with_tables: bool) -> AsyncIterator[str]:
    for row in await session.query(_RELATIONS, with_tables):
        name = quote_name(row["db"], row["name"])
        try:
            await session.query(f"SELECT * FROM {name} LIMIT 0")
        except SqlError as error:
            if error.number in _CONNECTION_ERRORS:
                raise
            # A view whose definer is missing works again once the account exists.
            if error.number != ER.NO_SUCH_USER:
                yield f"{row['db']}.{row['name']} {error}"


def _some_of(names: Sequence[str]) -> str:
    more = len(names) - _NAMES_MAX
    return ", ".join(names[:_NAMES_MAX]) + (f" and {more} more" if more > 0 else "")
