"""Serves the app with uvicorn."""

import asyncio
import socket
from typing import Any, Final

import uvicorn

from api.app import make_app
from api.https import HttpOrHttps
from api.plane import Plane
from runtime.aws_signature import KeyPair
from runtime.tls import Tls

CONNECTIONS_MAX: Final = 512
_KEEP_ALIVE_S: Final = 65
_LAST_REQUESTS_S: Final = 1


async def serve_until(
    stopping: asyncio.Event, listener: socket.socket, plane: Plane, keys: KeyPair, tls: Tls | None = None
) -> None:
    config = uvicorn.Config(
        make_app(plane, keys),
        log_config=None,
        log_level="warning",
        access_log=False,
        proxy_headers=False,
        ws="none",
        limit_concurrency=CONNECTIONS_MAX,
        timeout_keep_alive=_KEEP_ALIVE_S,
        timeout_graceful_shutdown=_LAST_REQUESTS_S,
    )
    config.load()
    if tls is not None:
        http: Any = config.http_protocol_class
        config.http_protocol_class = lambda **given: HttpOrHttps(tls, http(**given))  # type: ignore[assignment]
    # Not `server.serve()`: it takes over the signals, and wakes up ten times a second.
    server = uvicorn.Server(config)
    server.lifespan = config.lifespan_class(config)
    await server.startup([listener])
    await stopping.wait()
    await server.shutdown([listener])
