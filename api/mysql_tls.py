"""Chooses whether the API's connections to MySQL use TLS."""

from collections.abc import Awaitable, Callable
from ssl import SSLContext
from typing import Final, TypeVar

from runtime.sql.async_mysql import aiomysql
from runtime.tls.engine_clients import engine_tls

T = TypeVar("T")

_TLS_REQUIRED: Final = 3159


async def with_tls_if_required(log_in: Callable[[SSLContext | None], Awaitable[T]], *, always: bool) -> T:
    """Log in, and use TLS if the caller needs it or the server has `require_secure_transport`."""
    if not always:
        try:
            return await log_in(None)
        except aiomysql.Error as error:
            if error.args[:1] != (_TLS_REQUIRED,):
                raise
    return await log_in(engine_tls())
