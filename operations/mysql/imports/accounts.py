"""The accounts that have rights in an imported MySQL database. An import names them, and does not create them."""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

import pymysql
from pymysql.constants import ER

from operations.importing.findings import Difference, Handling, Item
from operations.mysql.connections import rows_of

_DATABASE_RIGHTS: Final = """('SELECT', 'INSERT', 'UPDATE', 'DELETE', 'CREATE', 'DROP', 'REFERENCES', 'INDEX', 'ALTER',
    'CREATE TEMPORARY TABLES', 'LOCK TABLES', 'EXECUTE', 'CREATE VIEW', 'SHOW VIEW', 'CREATE ROUTINE', 'ALTER ROUTINE',
    'EVENT', 'TRIGGER')"""
_RIGHTS: Final = (
    "SELECT grantee, NULL, privilege_type, is_grantable, '' FROM information_schema.user_privileges"
    f" WHERE privilege_type IN {_DATABASE_RIGHTS}",
    "SELECT grantee, table_schema, privilege_type, is_grantable, '' FROM information_schema.schema_privileges",
    "SELECT grantee, NULL, privilege_type, is_grantable, table_name FROM information_schema.table_privileges"
    " WHERE table_schema = database()",
    "SELECT grantee, NULL, privilege_type, is_grantable, concat(table_name, '.', column_name)"
    " FROM information_schema.column_privileges WHERE table_schema = database()",
    "SELECT concat('''', user, '''@''', host, ''''), NULL, upper(proc_priv), 'NO', routine_name"
    " FROM mysql.procs_priv WHERE db = database()",
)
"""Each has the account, a pattern of databases, the right, whether it is grantable, and the object."""
_ROLES: Final = """
SELECT concat('''', to_user, '''@''', to_host, ''''), concat('''', from_user, '''@''', from_host, '''') FROM mysql.role_edges
"""
_ACCOUNTS: Final = "SELECT concat('''', user, '''@''', host, '''') FROM mysql.user"
_BUILT_IN: Final = re.compile(r"'(root|sixfold(_import|_replica)?|mysql\.\w+|rds_superuser_role|rdsadmin)'@")
_UNREADABLE: Final = (
    ER.NO_SUCH_TABLE,
    ER.UNKNOWN_TABLE,
    ER.TABLEACCESS_DENIED_ERROR,
    ER.DBACCESS_DENIED_ERROR,
)


def matches(pattern: str, database: str) -> bool:
    """Return whether the pattern of a GRANT covers the database."""
    parts = ({"%": ".*", "_": "."}.get(each) or re.escape(each[-1]) for each in re.findall(r"\\?.", pattern))
    return re.fullmatch("".join(parts), database) is not None


def readable_rows(session: "pymysql.Connection[Any]", query: str) -> list[tuple[Any, ...]]:
    """Return no rows if this version lacks the catalog, or the user may not read it."""
    try:
        return rows_of(session, query)
    except pymysql.Error as error:
        if error.args[0] not in _UNREADABLE:
            raise
        return []


def _rights(session: "pymysql.Connection[Any]", database: str) -> dict[str, set[str]]:
    """Return each account's rights in the database, and its roles that have some."""
    # With partial_revokes, which a cluster has, % and _ are no wildcards.
    is_literal = ("partial_revokes", "ON") in rows_of(session, "SHOW GLOBAL VARIABLES LIKE 'partial_revokes'")
    found = defaultdict[str, set[str]](set)
    for query in _RIGHTS:
        for account, pattern, right, grantable, name in readable_rows(session, query):
            if pattern is None or (pattern == database if is_literal else matches(pattern, database)):
                option = " WITH GRANT OPTION" if grantable == "YES" else ""
                found[account].add(f"{right} ON {name or '*'}{option}")
    edges = readable_rows(session, _ROLES)
    while new := [(it, role) for it, role in edges if role in found and role not in found.get(it, ())]:
        for account, role in new:
            found[account].add(role)
    return {account: rights for account, rights in found.items() if not _BUILT_IN.match(account)}


def account_items(session: "pymysql.Connection[Any]", database: str) -> Iterator[Item]:
    advice = "create it in the cluster, with the rights that SHOW GRANTS lists at the source"
    yield from (Item("account", each, Handling.NAMED, advice) for each in sorted(_rights(session, database)))
    if not readable_rows(session, _ACCOUNTS):
        yield Item(
            "schema",
            "mysql",
            Handling.NAMED,
            "the user may not read it, so other accounts, plugins and loadable functions are not listed. To list them,"
            " grant SELECT ON mysql.*",
        )


def account_differences(
    source: "pymysql.Connection[Any]", cluster: "pymysql.Connection[Any]", database: str
) -> Iterator[Difference]:
    """Compare the rights of the accounts that were created in the cluster. The inventory names the others."""
    old, new = _rights(source, database), _rights(cluster, database)
    sees_all = bool(readable_rows(source, _ACCOUNTS))
    for (account,) in sorted(rows_of(cluster, _ACCOUNTS)):
        had, has = old.get(account, set()), new.get(account, set())
        if had != has and (sees_all or account in old):
            lines = [*(f"-{each}" for each in sorted(had - has)), *(f"+{each}" for each in sorted(has - had))]
            yield Difference(f"account {account}", "\n".join(["the rights differ", *lines]))
