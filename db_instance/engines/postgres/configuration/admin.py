"""Creates the admin account and Aurora's roles in PostgreSQL. The functions raise psycopg.Error.

The comment on `rds_superuser` records which parameters the account was created from. It changes together with the
password, and reaches readers, clones and other regions together with the account.
"""

from typing import Final

from psycopg import AsyncConnection
from psycopg.sql import SQL, Identifier, Literal

from cluster.security.passwords import is_scram_of
from cluster.settings.parameters import Admin, ClusterParameters
from db_instance.engines.postgres.configuration.access import TOKEN_ROLE
from db_instance.engines.postgres.sessions import MAINTENANCE, has_rows

EXTENSIONS: Final = (
    "amcheck",
    "bloom",
    "earthdistance",
    "pg_buffercache",
    "pg_freespacemap",
    "pg_prewarm",
    "pg_stat_statements",
    "pg_visibility",
    "pgrowlocks",
    "pgstattuple",
    "sslinfo",
    "vector",
)
"""Aurora's master user may create these extensions, in addition to PostgreSQL's trusted ones."""

ADMIN_ROLE: Final = "rds_superuser"
PREDEFINED_ROLES: Final = (
    "pg_monitor",
    "pg_signal_backend",
    "pg_checkpoint",
    "pg_read_all_data",
    "pg_write_all_data",
    "pg_create_subscription",
    "pg_use_reserved_connections",
    "pg_maintain",
)
"""The predefined roles that the admin gets. Older versions of PostgreSQL lack the last three."""

_GRANT_TOKEN_ROLE: Final = SQL(f"GRANT {TOKEN_ROLE} TO {{}} WITH ADMIN TRUE, INHERIT FALSE, SET FALSE")
_UNLOGGED: Final = (
    "SET log_statement = none; SET log_min_error_statement = panic; SET log_min_duration_statement = -1;"
    " SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0; SET pg_stat_statements.track = none"
)


async def has_accounts(session: AsyncConnection, parameters: ClusterParameters) -> bool:
    if parameters.admin and not parameters.admin.is_applied(await _mark(session)):
        return False
    return not parameters.tokens or await _has_role(session, TOKEN_ROLE)


async def make_accounts(session: AsyncConnection, parameters: ClusterParameters) -> None:
    """Create or update the roles that the parameters ask for. After an interruption, call this again."""
    await _make_role(session, TOKEN_ROLE)
    admin = parameters.admin
    if admin is None or admin.is_applied(mark := await _mark(session)):
        return
    await _make_role(session, ADMIN_ROLE)
    if not admin.was_created(mark) or not await _has_role(session, admin.user):
        await _make_admin(session, admin)
    await session.execute(_UNLOGGED)
    await session.execute(
        SQL("ALTER ROLE {} LOGIN PASSWORD {} VALID UNTIL 'infinity'; COMMENT ON ROLE {} IS {}").format(
            Identifier(admin.user), Literal(admin.verifier), Identifier(ADMIN_ROLE), Literal(admin.mark)
        )
    )


async def let_admin_grant_tokens(session: AsyncConnection, parameters: ClusterParameters) -> None:
    """Give the admin the right to grant TOKEN_ROLE, which it loses in an upgrade from PostgreSQL 15."""
    if not (parameters.tokens and parameters.admin and session.info.server_version >= 16_00_00):
        return
    lacks = "SELECT FROM pg_roles WHERE rolname = %s AND NOT pg_has_role(oid, to_regrole(%s), 'MEMBER WITH ADMIN OPTION')"
    if await has_rows(session, lacks, parameters.admin.user, TOKEN_ROLE):
        await session.execute(_GRANT_TOKEN_ROLE.format(Identifier(parameters.admin.user)))


async def set_own_password(session: AsyncConnection, password: str) -> None:
    """Set the password of the session's user, as whom readers log in.

    This neither waits for a standby nor fails on a read-only default. A correct password is left as it is, because
    a new salt would invalidate the SCRAM keys with which gateways move sessions.
    """
    found = await session.execute("SELECT rolpassword FROM pg_authid WHERE rolname = session_user")
    if any(is_scram_of(stored or "", password) for (stored,) in await found.fetchall()):
        return
    verifier = session.pgconn.encrypt_password(
        password.encode(), session.info.user.encode(), b"scram-sha-256"
    )
    await session.execute(_UNLOGGED)
    await session.execute(
        SQL(
            "BEGIN READ WRITE; SET LOCAL synchronous_commit = local; ALTER ROLE SESSION_USER PASSWORD {}; COMMIT"
        ).format(Literal(verifier.decode()))
    )


async def set_verifier(session: AsyncConnection, user: str, verifier: str) -> None:
    await session.execute(_UNLOGGED)
    await session.execute(SQL("ALTER ROLE {} PASSWORD {}").format(Identifier(user), Literal(verifier)))


async def _make_admin(session: AsyncConnection, admin: Admin) -> None:
    user, role = Identifier(admin.user), Identifier(ADMIN_ROLE)
    await _make_role(session, admin.user)
    statements = [SQL("GRANT {} TO {} WITH ADMIN OPTION").format(role, user)]
    statements += [SQL("ALTER ROLE {} CREATEDB CREATEROLE REPLICATION").format(user)]
    for predefined in PREDEFINED_ROLES:
        if await _has_role(session, predefined):
            statements += [SQL("GRANT {} TO {} WITH ADMIN OPTION").format(Identifier(predefined), role)]
    if session.info.server_version >= 16_00_00:  # before 16, CREATEROLE could grant every role
        statements += [_GRANT_TOKEN_ROLE.format(user)]
    for name in filter(None, {admin.database, MAINTENANCE}):
        if await has_rows(session, "SELECT 1 FROM pg_database WHERE datname = %s", name):
            statements += [SQL("ALTER DATABASE {} OWNER TO {}").format(Identifier(name), user)]
        elif name == admin.database:
            await session.execute(SQL("CREATE DATABASE {} OWNER {}").format(Identifier(name), user))
    await session.execute(SQL("; ").join(statements))


async def _make_role(session: AsyncConnection, name: str) -> None:
    if not await _has_role(session, name):
        await session.execute(SQL("CREATE ROLE {}").format(Identifier(name)))


async def _has_role(session: AsyncConnection, name: str) -> bool:
    return await has_rows(session, "SELECT 1 FROM pg_roles WHERE rolname = %s", name)


async def _mark(session: AsyncConnection) -> str:
    cursor = await session.execute("SELECT shobj_description(to_regrole(%s), 'pg_authid')", [ADMIN_ROLE])
    return "".join(mark or "" for (mark,) in await cursor.fetchall())
