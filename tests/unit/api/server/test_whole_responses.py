"""The head of a successful response never reaches the client without its body."""

import asyncio
import socket

import pytest
import uvicorn
from uvicorn.server import ServerState

from api.server.http_connection import HttpConnection
from runtime.rpc.pending_connections import PendingConnections


async def test_the_head_waits_for_the_body():
    has_head, may_finish = asyncio.Event(), asyncio.Event()

    async def app(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"4")]})
        has_head.set()
        await may_finish.wait()
        await send({"type": "http.response.body", "body": b"made"})

    loop, config = asyncio.get_running_loop(), uvicorn.Config(app, log_config=None, ws="none")
    http = HttpConnection(PendingConnections(pending_s=100), {}, config=config, server_state=ServerState())
    server, client = socket.socketpair()
    with client:
        client.sendall(b"POST / HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\r\n")
        client.setblocking(False)
        await loop.connect_accepted_socket(lambda: http, server)
        await has_head.wait()
        with pytest.raises(BlockingIOError):
            client.recv(1)
        may_finish.set()
        response = await loop.sock_recv(client, 1000)
    assert response.startswith(b"HTTP/1.1 200 ") and response.endswith(b"\r\n\r\nmade")
