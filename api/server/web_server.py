"""Serves the app with uvicorn."""

import asyncio
import socket
from typing import Any, Final

import uvicorn

from api.app import make_app
from api.control_client import ControlClient
from api.server.http_connection import HttpConnection, tracking_waits
from api.server.https import HttpOrHttps
from runtime.aws.signature import ALLOW_HTTP_FILE, AccessKey
from runtime.rpc.pending_connections import PENDING_MAX, PendingConnections
from runtime.tls.directory import Tls

REQUESTS_MAX: Final = 512
"""This many handlers can run at once, however many other connections are waiting for their clients."""

_KEEP_ALIVE_S: Final = 65
_CLIENT_S_MAX: Final = _KEEP_ALIVE_S + 5
"""The longest wait for a client. uvicorn closes an idle connection gracefully just before that."""

_LAST_REQUESTS_S: Final = 1


async def serve_until(
    stopping: asyncio.Event,
    listener: socket.socket,
    control: ControlClient,
    keys: AccessKey,
    tls: Tls | None = None,
) -> None:
    config = uvicorn.Config(
        tracking_waits(make_app(control, keys)),
        log_config=None,
        log_level="warning",
        access_log=False,
        proxy_headers=False,
        ws="none",
        limit_concurrency=REQUESTS_MAX + PENDING_MAX,
        timeout_keep_alive=_KEEP_ALIVE_S,
        timeout_graceful_shutdown=_LAST_REQUESTS_S,
    )
    config.load()
    pending_connections = PendingConnections(pending_s=_CLIENT_S_MAX)

    allows_http = (control.folder / ALLOW_HTTP_FILE).exists()

    def accept(**given: Any) -> asyncio.Protocol:
        http = HttpConnection(pending_connections, **given)
        return http if tls is None else HttpOrHttps(tls, http, pending_connections, allows_http=allows_http)

    config.http_protocol_class = accept  # type: ignore[assignment]
    # Not `server.serve()`: it takes over the signals, and wakes up ten times a second.
    server = uvicorn.Server(config)
    server.lifespan = config.lifespan_class(config)
    await server.startup([listener])
    await stopping.wait()
    await server.shutdown([listener])
