"""Gives a user its password for one clone, unless the user could reach more than the clone's tables.

A masked clone keeps the old values in its binary log, and the source's credentials in the schema `mysql`.
Accounts and roles are matched by name only, because MySQL applies grants by the client's host, not the account's.
"""

from typing import Final

from cluster.security.clone_login import CloneLogin
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.sessions import SqlSession

_HARMLESS: Final = (
    "Create_tmp_table_priv",
    "Lock_tables_priv",
    "Process_priv",
    "Repl_client_priv",
    "Show_db_priv",
)
"""Every other global privilege is refused, including those of future versions."""

_ACCOUNTS: Final = """
SELECT host AS host, account_locked = 'Y' AS is_locked, authentication_string AS verifier,
       user_attributes->>'$.additional_password' IS NOT NULL AS has_second_password
  FROM mysql.user WHERE user = %s
"""

_REACHABLE: Final = """
WITH RECURSIVE reachable (name) AS (
  SELECT user FROM mysql.user WHERE user = %s OR locate(CAST(user AS binary), CAST(@@mandatory_roles AS binary))
  UNION SELECT from_user FROM mysql.role_edges JOIN reachable ON to_user = name)
SELECT name FROM reachable
"""

_OF_SYSTEM: Final = " OR ".join(f"'{each}' LIKE lower(db)" for each in ("mysql", "sys", "performance_schema"))
_OTHER_GRANTS: Final = (
    "SELECT concat('has the global privilege ', priv) AS reason FROM mysql.global_grants WHERE user = %s",
    "SELECT 'can act as another account' AS reason FROM mysql.proxies_priv WHERE user = %s",
    *(
        f"SELECT concat('has privileges in the schema ', db) AS reason FROM mysql.{table} WHERE user = %s AND ({_OF_SYSTEM})"
        for table in ("db", "tables_priv", "columns_priv", "procs_priv")
    ),
)


async def apply_login(session: SqlSession, login: CloneLogin, *, is_writer: bool) -> str:
    """Return why the user is refused; empty once it has the password. Raises EngineError.

    The server has started in offline mode, in which it admits only administrators. After a refusal it stays so.
    """
    if not (refusal := await _refusal(session, login.user)):
        await _set_password(session, login, is_writer=is_writer)
    await session.query(f"SET GLOBAL offline_mode = {'ON' if refusal else 'OFF'}")
    return refusal


async def _refusal(session: SqlSession, user: str) -> str:
    if not (accounts := await session.query(_ACCOUNTS, user)):
        return "does not exist"
    # The grants of the anonymous user apply to everyone.
    for name in ("", *(row["name"] for row in await session.query(_REACHABLE, user))):
        if reason := await _refused_privilege(session, name):
            return reason
    return "may not log in" if all(each["is_locked"] for each in accounts) else ""


async def _refused_privilege(session: SqlSession, name: str) -> str:
    for row in await session.query("SELECT * FROM mysql.user WHERE user = %s", name):
        for column, value in row.items():
            if column.endswith("_priv") and value != "N" and column not in _HARMLESS:
                return f"has the global privilege {column.removesuffix('_priv').upper()}"
    for query in _OTHER_GRANTS:
        if rows := await session.query(query, name):
            return str(rows[0]["reason"])
    return ""


async def _set_password(session: SqlSession, login: CloneLogin, *, is_writer: bool) -> None:
    for row in await session.query(_ACCOUNTS, login.user):
        if row["verifier"] == login.verifier and not row["has_second_password"]:
            continue
        if not is_writer:
            raise EngineError(f"the password of {login.user} has not arrived from the writer")
        await session.query("ALTER USER %s@%s DISCARD OLD PASSWORD", login.user, row["host"])
        await session.query(
            "ALTER USER %s@%s IDENTIFIED WITH caching_sha2_password AS %s",
            login.user,
            row["host"],
            login.verifier,
        )
