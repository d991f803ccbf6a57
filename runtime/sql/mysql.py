"""Opens Sixfold's own MySQL sessions, in autocommit mode."""

import ssl
from collections.abc import Mapping
from typing import Any

import pymysql

from cluster.imports import ImportSource
from cluster.settings.mysql_sessions import own_session


def connect(*, settings: Mapping[str, str] = {}, **parameters: Any) -> "pymysql.Connection[Any]":
    """Connect with PyMySQL's parameters. `settings` are added to Sixfold's own."""
    return pymysql.connect(autocommit=True, init_command=own_session(settings), **parameters)


def connect_to_source(source: ImportSource, **parameters: Any) -> "pymysql.Connection[Any]":
    """Connect to the source of an import, with its `sslmode`."""
    parameters |= {"host": source.host, "port": source.port, "user": source.user}
    try:
        return connect(password=source.password.encode(), **parameters, **_tls_of(source))
    except pymysql.OperationalError as error:
        if source.sslmode != "prefer" or "SSL" not in str(error):
            raise
        return connect(password=source.password.encode(), **parameters, ssl_disabled=True)


def _tls_of(source: ImportSource) -> dict[str, Any]:
    if source.sslmode == "disable":
        return {"ssl_disabled": True}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = source.sslmode == "verify-full"
    if source.sslmode.startswith("verify"):
        context.load_verify_locations(cadata=source.authority)
    else:
        context.verify_mode = ssl.CERT_NONE
    return {"ssl": context}


async def connect_async(*, settings: Mapping[str, str] = {}, **parameters: Any) -> Any:
    """Like `connect`, with aiomysql."""
    from runtime.sql.async_mysql import aiomysql  # slow to import, and commands do not need it

    return await aiomysql.connect(autocommit=True, init_command=own_session(settings), **parameters)
