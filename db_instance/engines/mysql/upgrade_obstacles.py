"""Finds what an upgrade to a later release series would refuse or break. A rehearsal shows neither kind."""

from contextlib import closing
from typing import Final

from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.accounts import ADMIN_MARK
from db_instance.engines.mysql.sessions import root_session

_NAMES_MAX: Final = 10

_OLD_ACCOUNTS: Final = f"""
SELECT concat(quote(user), '@', quote(host)) AS name FROM mysql.user
 WHERE plugin = 'mysql_native_password' AND account_locked = 'N'
   AND (host = '%' AND {ADMIN_MARK} = concat(substring_index({ADMIN_MARK}, ' ', 2), ' native ', user)) IS NOT TRUE
 ORDER BY 1 LIMIT {_NAMES_MAX}
"""
"""The admin is left out if its instance has chosen that method, because the instance will also change it."""


async def upgrade_obstacles(folder: LocalDirectory, *, keeps_native_passwords: bool) -> list[str]:
    """Return a sentence for each kind of obstacle, with the way out. Raises SqlError."""
    with closing(root_session(folder)) as session:
        accounts = [row["name"] for row in await session.query(_OLD_ACCOUNTS)]
        prepared = len(await session.query("XA RECOVER CONVERT XID"))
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
    return found
