"""Opens Sixfold's own MySQL sessions, in autocommit mode."""

from collections.abc import Mapping
from typing import Any

import pymysql

from cluster.settings.mysql_sessions import own_session


def connect(*, settings: Mapping[str, str] = {}, **parameters: Any) -> "pymysql.Connection[Any]":
    """Connect with PyMySQL's parameters. `settings` are added to Sixfold's own."""
    return pymysql.connect(autocommit=True, init_command=own_session(settings), **parameters)


async def connect_async(*, settings: Mapping[str, str] = {}, **parameters: Any) -> Any:
    """Like `connect`, with aiomysql."""
    from runtime.sql.async_mysql import aiomysql  # slow to import, and commands do not need it

    return await aiomysql.connect(autocommit=True, init_command=own_session(settings), **parameters)
