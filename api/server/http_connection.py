"""Keeps idle and slow clients from using up the API's connections.

A connection is *pending* whenever the server waits for its client: for the TLS handshake, for a request's
headers or body, or for buffer space to send a response. Both the waiting time and the number of pending
connections are limited.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from starlette.types import ASGIApp, Message, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from runtime.network.addresses import address_at
from runtime.rpc.callers import Caller
from runtime.rpc.pending_connections import PendingConnections

_STATE_KEY: Final = "connection"


class _CoalescingTransport:
    """Sends the head of a successful response together with its body.

    If this process is killed between the two, Terraform neither retries the call nor records the new resource.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._head = b""

    def write(self, data: bytes) -> None:
        if not self._head and data.startswith(b"HTTP/1.1 200 "):
            self._head = data
        else:
            self._transport.write(self._head + data)
            self._head = b""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


class HttpConnection(H11Protocol):
    """uvicorn's HTTP connection, which counts as pending unless a handler is working for it."""

    def __init__(
        self, pending_connections: PendingConnections, app_state: dict[str, Any], **given: Any
    ) -> None:
        super().__init__(app_state={**app_state, _STATE_KEY: self}, **given)
        self._pending_connections = pending_connections
        self._working = 0
        """The number of handlers that are not waiting for the client. With pipelined requests, two may
        overlap.
        """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(cast(asyncio.Transport, _CoalescingTransport(transport)))
        self._is_open = True
        self._count(0)

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_open = False
        self._count(0)
        super().connection_lost(exc)

    @contextmanager
    def counting(self, change: int) -> Iterator[None]:
        """Within the block, one more handler works (1), or one of them waits for the client (-1)."""
        self._count(change)
        try:
            yield
        finally:
            self._count(-change)

    def _count(self, change: int) -> None:
        self._working += change
        self._pending_connections.leave(self.transport.abort)
        if self._is_open and self._working <= 0:
            self._pending_connections.enter(
                self.transport.abort, Caller(address_at(*self.client) if self.client else "")
            )


def tracking_waits(app: ASGIApp) -> ASGIApp:
    """Wrap the app, so that each request's connection knows when the handler waits for the client."""

    async def tracked(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await app(scope, receive, send)
        connection: HttpConnection = scope["state"][_STATE_KEY]

        async def tracked_receive() -> Message:
            with connection.counting(-1):
                return await receive()

        async def tracked_send(message: Message) -> None:
            with connection.counting(-1):
                await send(message)

        with connection.counting(1):
            await app(scope, tracked_receive, tracked_send)

    return tracked
