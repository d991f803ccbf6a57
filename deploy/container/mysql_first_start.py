"""Creates the accounts and the database that the variables of the official `mysql` image name."""

import os
from collections.abc import Mapping
from contextlib import closing

from pymysql.cursors import Cursor

from cluster.engine import EngineName, Login
from cluster.engines.mysql_names import quote_name
from cluster.security.passwords import SALT_BYTES, verifier_of
from container.settings import INNER_PORT, Account
from db_instance.engines.listening import proxy_host
from runtime.sql.mysql import connect


def create_accounts(accounts: list[Account]) -> None:
    """Create the accounts that log in from outside the container. Raises pymysql.Error and InvalidRequest."""
    connection = connect(host="127.0.0.1", port=INNER_PORT, user=Login().user)
    with closing(connection), connection.cursor() as cursor:
        cursor.execute(f"CREATE DATABASE IF NOT EXISTS {quote_name(accounts[0].database)}")
        for account in accounts:
            _create(cursor, account)


def _create(cursor: Cursor, account: Account) -> None:
    # The instance has locked the proxy's address for `sixfold`, which needs no password on loopback.
    who = account.user, proxy_host() if account.user == Login().user else "%"
    verifier = verifier_of(EngineName.MYSQL, account.password, os.urandom(SALT_BYTES))
    cursor.execute("CREATE USER IF NOT EXISTS %s@%s ACCOUNT LOCK", who)
    grantee = cursor.mogrify("%s@%s", who)
    if account.administers_mysql:
        cursor.execute("SHOW GRANTS")
        for (line,) in cursor.fetchall():
            if line.startswith("GRANT "):  # the grantor's restrictions are passed on, too
                cursor.execute(f"{line.partition(' TO ')[0]} TO {grantee} WITH GRANT OPTION")
    else:  # with partial_revokes, `_` and `%` in the name are no wildcards
        cursor.execute(f"GRANT ALL ON {quote_name(account.database)}.* TO {grantee}")
    cursor.execute(
        "ALTER USER %s@%s IDENTIFIED WITH caching_sha2_password AS %s ACCOUNT UNLOCK", (*who, verifier)
    )


def script_environment(account: Account) -> Mapping[str, str]:
    """Return the environment of initialisation scripts, in which `mysql` reaches the writer."""
    names = {
        "MYSQL_USER": account.user,
        "MYSQL_PASSWORD": account.password,
        "MYSQL_DATABASE": account.database,
    }
    return {**os.environ, **names, "MYSQL_HOST": "127.0.0.1", "MYSQL_TCP_PORT": str(INNER_PORT)}
