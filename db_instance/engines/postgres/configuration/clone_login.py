"""Gives a role its password for one clone, unless the role could reach more than the clone's tables.

A masked clone keeps the old values in its files and its WAL, and the source's credentials in its catalogs.
"""

from typing import Final

from psycopg import AsyncConnection

from cluster.security.clone_login import CloneLogin
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.configuration.access import TOKEN_ROLE
from db_instance.engines.postgres.configuration.admin import ADMIN_ROLE, set_verifier
from db_instance.engines.postgres.sessions import Sessions

_HARMLESS_ROLES: Final = (
    "pg_checkpoint",
    "pg_database_owner",
    "pg_maintain",
    "pg_read_all_stats",
    "pg_signal_backend",
    "pg_stat_scan_tables",
    "pg_use_reserved_connections",
    "pg_write_all_data",
)
"""Every other predefined role is refused, including those of future versions."""

_REACHABLE: Final = """
WITH own AS (SELECT * FROM pg_roles WHERE rolname = %s),
     reachable AS (SELECT other.* FROM own, pg_roles AS other WHERE pg_has_role(own.oid, other.oid, 'MEMBER'))
"""
"""MEMBER also covers grants without INHERIT or SET, whose ADMIN option could add those."""

_IN_CLUSTER: Final = f"""{_REACHABLE}
SELECT 1, 'does not exist' WHERE NOT EXISTS (SELECT FROM own)
UNION SELECT 2, 'is or can become a superuser' FROM reachable WHERE rolsuper
UNION SELECT 3, 'can replicate' FROM reachable WHERE rolreplication
UNION SELECT 4, 'can grant itself other roles with CREATEROLE' FROM reachable
       WHERE rolcreaterole AND current_setting('server_version_num')::int < 160000
UNION SELECT 5, 'is a member of ' || rolname FROM reachable
       WHERE rolname ~ '^pg_' AND rolname NOT IN {_HARMLESS_ROLES}
          OR rolname IN ('{ADMIN_ROLE}', '{TOKEN_ROLE}', 'rds_replication')
UNION SELECT 6, 'can change the parameter ' || parname FROM pg_parameter_acl, reachable
       WHERE parname <> 'session_replication_role' AND has_parameter_privilege(reachable.oid, parname, 'SET, ALTER SYSTEM')
UNION SELECT 7, 'owns a subscription' FROM pg_subscription JOIN reachable ON reachable.oid = subowner
UNION SELECT 8, 'owns a database that admits no connections, and so cannot be checked'
        FROM pg_database JOIN reachable ON reachable.oid = datdba WHERE NOT datallowconn
UNION SELECT 9, 'may not log in' FROM own WHERE NOT rolcanlogin OR rolvaliduntil < now() OR rolconnlimit = 0
ORDER BY 1, 2
"""

_IN_DATABASE: Final = f"""{_REACHABLE}
SELECT 1, 'can call ' || proname FROM pg_proc, reachable
 WHERE proname IN ('pg_read_file', 'pg_read_binary_file', 'lo_import', 'lo_export', 'pg_file_write', 'dblink_connect_u',
                   'pg_get_wal_block_info')
   AND has_function_privilege(reachable.oid, pg_proc.oid, 'EXECUTE')
UNION SELECT 2, 'can read ' || catalog
        FROM reachable, (VALUES ('pg_authid', 'rolpassword'), ('pg_shadow', 'passwd'), ('pg_user_mapping', 'umoptions'),
                                ('pg_subscription', 'subconninfo')) AS secrets (catalog, secret)
       WHERE has_column_privilege(reachable.oid, 'pg_catalog.' || catalog, secret, 'SELECT')
UNION SELECT 3, 'can use a foreign server, and read its credentials' FROM pg_foreign_server AS server, reachable
       WHERE srvowner = reachable.oid OR has_server_privilege(reachable.oid, server.oid, 'USAGE') AND NOT EXISTS (
         -- Every role may use the server of aws_s3, which has no credentials.
         SELECT FROM pg_depend JOIN pg_extension ON pg_extension.oid = refobjid
          WHERE classid = server.tableoid AND objid = server.oid AND deptype = 'e' AND extname = 'aws_s3')
ORDER BY 1, 2
"""


async def apply_login(sessions: Sessions, login: CloneLogin, *, is_writer: bool) -> str:
    """Return why the role is refused; empty once it has the password. Raises psycopg.Error or EngineError."""
    async with await sessions.connect() as session:
        if refusal := await _first_reason(session, _IN_CLUSTER, login.user):
            return refusal
        for database in await sessions.databases():
            async with await sessions.connect_to(database) as other:
                if refusal := await _first_reason(other, _IN_DATABASE, login.user):
                    return refusal
        stored = await session.execute("SELECT rolpassword FROM pg_authid WHERE rolname = %s", [login.user])
        if await stored.fetchone() != (login.verifier,):
            if not is_writer:
                raise EngineError(f"the password of {login.user} has not arrived from the writer")
            await session.execute("SET lock_timeout = '2s'")  # a prepared transaction may hold the role's row
            await set_verifier(session, login.user, login.verifier)
    return ""


async def _first_reason(session: AsyncConnection, query: str, user: str) -> str:
    row = await (await session.execute(query, [user])).fetchone()
    return row[1] if row else ""
