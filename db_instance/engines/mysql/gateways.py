"""Lookups that a gateway cannot make with a client's own privileges: a session's state, and the validity of an IAM
token.

Accounts with IAM authentication share a password that no person knows, and the instance exchanges a valid
token for it. A server plugin would need a build for each MySQL version.
"""

import asyncio
import json
import re
from typing import Final

from cluster.engine import LoginRules, SessionDetails
from db_instance.engines.engine import DesiredParameters, NotYet
from db_instance.engines.mysql.configuration.accounts import HAS_NATIVE_PASSWORDS
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.passwords import token_password_of, token_verifier_of
from db_instance.engines.mysql.sessions import SqlSession
from db_instance.engines.tokens import TokenCheck
from runtime.logs import get_logger

events = get_logger("instance")

_USER_VARIABLES_MAX: Final = 1000
_USER_VARIABLE_BYTES_MAX: Final = 1 << 20

_NOT_COPIED: Final = frozenset(
    "pseudo_thread_id statement_id timestamp last_insert_id identity warning_count error_count rand_seed1 rand_seed2"  # noqa: SIM905
    " character_set_database collation_database original_commit_timestamp proxy_user external_user".split()
)
"""Variables that belong to one connection or statement, or that the gateway reads in the session itself."""

# Each column but the last three is a reason why the session cannot move. An administrator may switch parts of performance_schema off.
_OBSTACLES: Final = f"""
SELECT instrumented <> 'YES'
    OR EXISTS (SELECT 1 FROM performance_schema.setup_consumers WHERE enabled <> 'YES'
                AND (name LIKE '%%instrumentation' OR name = 'events_transactions_current'))
    OR EXISTS (SELECT 1 FROM performance_schema.setup_instruments
                WHERE name IN ('wait/lock/metadata/sql/mdl', 'transaction', 'statement/sql/prepare_sql') AND enabled <> 'YES')
    OR 0 IN (@@performance_schema_max_metadata_locks, @@performance_schema_max_prepared_statements_instances)
         AS `a state that performance_schema does not record`,
       EXISTS (SELECT 1 FROM performance_schema.metadata_locks WHERE owner_thread_id = t.thread_id) AS `a lock`,
       EXISTS (SELECT 1 FROM information_schema.innodb_session_temp_tablespaces
                WHERE id = t.processlist_id AND purpose = 'USER') AS `a temporary table`,
       resource_group <> 'USR_default' AS `a resource group`,
       (SELECT count(*) > {_USER_VARIABLES_MAX} OR sum(length(variable_value)) > {_USER_VARIABLE_BYTES_MAX}
          FROM performance_schema.user_variables_by_thread WHERE thread_id = t.thread_id) AS `too much in user variables`,
       (SELECT json_arrayagg(statement_name) FROM performance_schema.prepared_statements_instances
         WHERE owner_thread_id = t.thread_id AND statement_name IS NOT NULL) AS statements,
       (SELECT json_arrayagg(variable_name) FROM performance_schema.user_variables_by_thread
         WHERE thread_id = t.thread_id) AS user_variables,
       (SELECT json_objectagg(variable_name, variable_value) FROM performance_schema.variables_by_thread
         WHERE thread_id = t.thread_id) AS variables
  FROM performance_schema.threads t WHERE processlist_id = %s
"""

_TRANSACTION: Final = """
SELECT isolation_level AS level, access_mode AS mode FROM performance_schema.events_transactions_current
 WHERE state = 'ACTIVE' AND thread_id = ps_thread_id(%s)
"""

_NATIVE_VERIFIERS: Final = """
SELECT plugin, upper(concat_ws(' ', authentication_string, user_attributes->>'$.additional_password')) AS verifiers
  FROM mysql.user WHERE user = %s
"""


class MysqlGatewaySupport:
    """Implements `engine.GatewaySupport` with a root session. All methods may raise EngineError."""

    def __init__(self, session: SqlSession, data: MysqlData, tokens: TokenCheck) -> None:
        self._session = session
        self._data = data
        self._tokens = tokens
        self._takes_tokens = False

    def take(self, desired: DesiredParameters) -> None:
        self._tokens.reached_at, self._takes_tokens = desired.reached_at, desired.parameters.tokens

    def close(self) -> None:
        self._session.close()

    async def login_rules(self, user: str, *, has_own_certificate: bool) -> LoginRules:
        (row,) = await self._session.query(
            "SELECT @@max_connections AS connections, @@tls_version AS versions, @@ssl_cipher AS ciphers,"
            f" {HAS_NATIVE_PASSWORDS} AS has_native"
        )
        versions, ciphers = row["versions"], row["ciphers"] or ""
        verifiers = await self._native_verifiers(user) if user else ""
        return LoginRules(
            has_own_certificate,
            bool(versions),
            row["connections"],
            verifiers,
            versions,
            ciphers,
            has_native_passwords=bool(row["has_native"]),
        )

    async def _native_verifiers(self, user: str) -> str:
        """Return the verifiers of the user's accounts if all of them use mysql_native_password; otherwise none."""
        rows = await self._session.query(_NATIVE_VERIFIERS, user)
        if any(row["plugin"] != "mysql_native_password" for row in rows):
            return ""
        return " ".join(re.findall(r"\*[0-9A-F]{40}", " ".join(row["verifiers"] for row in rows)))

    async def inspect_session(self, id: int, *, only_transaction: bool) -> SessionDetails:
        rows = await self._session.query(_TRANSACTION if only_transaction else _OBSTACLES, id)
        if not rows:
            return SessionDetails("a state that performance_schema does not record")
        (row,) = rows
        if only_transaction:
            return SessionDetails(transaction=f"ISOLATION LEVEL {row['level']}, {row['mode']}")
        names, statements = (
            tuple(json.loads(row.pop(each) or "[]")) for each in ("user_variables", "statements")
        )
        variables = json.loads(row.pop("variables"))
        if obstacle := ", ".join(reason for reason, applies in row.items() if applies):
            return SessionDetails(obstacle)
        copied = {name: value for name, value in variables.items() if name not in _NOT_COPIED}
        return SessionDetails(variables=json.dumps(copied), user_variable=names, statement=statements)

    async def token_verifier(self) -> str:
        """Return the verifier that an account has if and only if it uses IAM tokens. No user knows its password."""
        return await asyncio.to_thread(token_verifier_of, await self._replica_password())

    async def admit_token(self, user: str, token: str) -> str:
        """Return the password of the accounts that use IAM tokens; empty if the token is refused."""
        marked = "SELECT 1 FROM mysql.user WHERE user = %s AND authentication_string = %s"
        reason = await self._tokens.refusal(user, token) if self._takes_tokens else "tokens are off"
        if not reason and not await self._session.query(marked, user, await self.token_verifier()):
            reason = "the account is not IDENTIFIED WITH AWSAuthenticationPlugin"
        if reason:
            events.info("token.refused", user=user[:80], reason=reason)
        return "" if reason else token_password_of(await self._replica_password())

    async def _replica_password(self) -> str:
        if not (secret := await self._data.replica_password()):
            raise NotYet("the volume has no MySQL database")
        return secret
