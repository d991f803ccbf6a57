"""The SQL statements that create a new database's accounts.

- root: the instance itself, through a socket that no client can reach.
- sixfold_replica: readers and other regions. Its random password is in a file on the volume.
- sixfold: the users' administrator. The admin of the cluster's parameters has the same privileges.

The administrator cannot change the first two, because they have SYSTEM_USER. It can neither change settings nor
write without the binary log, and it cannot give itself these privileges by writing to the schema `mysql`.
"""

import os
from typing import Final

from pymysql.converters import escape_str

from cluster.engine import EngineName, Login
from cluster.engines.mysql_names import quote_name
from cluster.security.passwords import SALT_BYTES, verifier_of
from cluster.settings.parameters import Admin
from db_instance.engines.engine import EngineError
from volume.errors import InvalidRequest

ROOT: Final = "root"
REPLICA: Final = "sixfold_replica"
PASSWORD_FILE: Final = "replica-password"
"""The file in the data directory that holds the password of REPLICA."""

ADMIN_MARK: Final = (
    f"(SELECT max(user_attributes->>'$.metadata.comment') FROM mysql.user WHERE user = '{REPLICA}')"
)
"""An expression for the mark of the parameters that the admin was created from. No user can change the mark, and it
reaches readers after the account."""

HAS_NATIVE_PASSWORDS: Final = """EXISTS (SELECT 1 FROM information_schema.plugins
  WHERE plugin_name = 'mysql_native_password' AND plugin_status = 'ACTIVE')"""

_WRITING: Final = (
    "INSERT, UPDATE, DELETE, CREATE, DROP, ALTER, INDEX, REFERENCES, CREATE VIEW, CREATE ROUTINE, ALTER ROUTINE,"
    " TRIGGER, CREATE TEMPORARY TABLES"
)

# RELOAD allows RESET BINARY LOGS AND GTIDS, so it comes only with Aurora's defaults (binlog_keeper.py).
_ADMINISTERING: Final = (
    f"{_WRITING}, SELECT, EVENT, EXECUTE, LOCK TABLES, SHOW VIEW, SHOW DATABASES, SHOW_ROUTINE, PROCESS, CREATE TABLESPACE,"
    " CREATE USER, CREATE ROLE, DROP ROLE, ROLE_ADMIN, APPLICATION_PASSWORD_ADMIN,"
    " CONNECTION_ADMIN, XA_RECOVER_ADMIN, REPLICATION SLAVE, REPLICATION CLIENT,"
    " FLUSH_TABLES, FLUSH_STATUS, FLUSH_OPTIMIZER_COSTS, FLUSH_USER_RESOURCES"
)
_SINCE_8_4: Final = "SET_ANY_DEFINER, ALLOW_NONEXISTENT_DEFINER, FLUSH_PRIVILEGES"
_BEFORE_8_4: Final = "SET_USER_ID"
"""In MySQL 8.0, only RELOAD allows FLUSH PRIVILEGES."""

Series = tuple[int, int]


def privileges_of(series: Series, *, aurora_defaults: bool) -> str:
    """Return the privileges of an administrator."""
    of_series = _SINCE_8_4 if series >= (8, 4) else _BEFORE_8_4
    return f"{_ADMINISTERING}, {of_series}" + ", RELOAD" * aurora_defaults


def any_definer_of(series: Series) -> str:
    """Return the privilege to name another account as a definer."""
    return "SET_ANY_DEFINER" if series >= (8, 4) else _BEFORE_8_4


def first_statements(password: str, replica_password: str, privileges: str) -> list[str]:
    """Return the statements that initialise a database.

    `password` is the administrator's, for clients on other machines. Without it, only loopback is admitted.
    """
    login = Login()
    accounts = {f"{login.user}@'127.0.0.0/8'": ""}
    if password:
        accounts[f"{login.user}@'%'"] = _identified_by(password)
    statements = [
        "SET collation_server = @@global.collation_server",  # the session starts with the build's default
        f"CREATE DATABASE {login.database}",
        f"CREATE USER {REPLICA} IDENTIFIED BY {escape_str(replica_password)} REQUIRE SSL PASSWORD EXPIRE NEVER",
        f"GRANT REPLICATION SLAVE, SYSTEM_USER, CONNECTION_ADMIN, GROUP_REPLICATION_STREAM ON *.* TO {REPLICA}",
        f"ALTER USER {ROOT}@localhost PASSWORD EXPIRE NEVER",
    ]
    for account, identified in accounts.items():
        statements += [f"CREATE USER {account} {identified}", *grants(account, privileges)]
    return statements


def password_statements(password: str, privileges: str) -> list[str]:
    """Return idempotent statements that admit the administrator from other machines, with this password.

    They run in the init file, whose session has no account. Without AS, MySQL logs the grantor as ''@'', which stops
    every replica.
    """
    account, identified = f"{Login().user}@'%'", _identified_by(password)
    grant, revoke = grants(account, privileges)
    return [
        f"CREATE USER IF NOT EXISTS {account} {identified}",
        password_change(password),
        f"{grant} AS {ROOT}@localhost",
        revoke,
    ]


def password_change(password: str) -> str:
    return f"ALTER USER IF EXISTS {Login().user}@'%' {_identified_by(password)}"


def proxy_statements(proxy_host: str) -> list[str]:
    """Return idempotent statements that keep a proxy's clients from the administrator's account for loopback.

    MySQL prefers an account with the client's own address to one with a range.
    """
    return [f"CREATE USER IF NOT EXISTS {Login().user}@'{proxy_host}' ACCOUNT LOCK"] if proxy_host else []


def admin_statements(admin: Admin, native_verifier: str, privileges: str, *, is_new: bool) -> list[str]:
    """Return idempotent statements that create or update the admin. cluster/settings/parameters.py has checked the names.

    With a `native_verifier`, the admin uses mysql_native_password. The last statement stores the mark.
    """
    account = f"{quote_name(admin.user)}@'%'"
    identified, mark = f"IDENTIFIED WITH caching_sha2_password AS {escape_str(admin.verifier)}", admin.mark
    if native_verifier:
        identified, mark = (
            f"IDENTIFIED WITH mysql_native_password AS {escape_str(native_verifier)}",
            f"{mark} native {admin.user}",
        )
    statements = (
        [f"CREATE USER IF NOT EXISTS {account} {identified}", *grants(account, privileges)] if is_new else []
    )
    if is_new and admin.database:
        statements.append(f"CREATE DATABASE IF NOT EXISTS {quote_name(admin.database)}")
    return [
        *statements,
        f"ALTER USER {account} {identified} ACCOUNT UNLOCK",
        f"ALTER USER {REPLICA} COMMENT {escape_str(mark)}",
    ]


def _identified_by(password: str) -> str:
    """Return an IDENTIFIED clause with only the password's verifier.

    So neither sql_mode nor a character set changes the password, and no log shows it.
    """
    try:
        verifier = verifier_of(EngineName.MYSQL, password, os.urandom(SALT_BYTES))
    except InvalidRequest as error:
        raise EngineError(str(error)) from None
    return f"IDENTIFIED WITH caching_sha2_password AS {escape_str(verifier)} REQUIRE SSL"


def grants(account: str, privileges: str) -> list[str]:
    return [
        f"GRANT {privileges} ON *.* TO {account} WITH GRANT OPTION",
        f"REVOKE {_WRITING} ON mysql.* FROM {account}",
    ]
