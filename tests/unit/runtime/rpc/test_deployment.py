"""The deployment ID on connections between our processes."""

from contextlib import asynccontextmanager

import pytest

from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers
from volume.errors import WrongDeployment


@asynccontextmanager
async def connected(client_id, server_id):
    """Yields a client, the server's address, and the messages that have reached the server's handlers."""
    received = []

    async def call(request):
        received.append(request)
        return b"done"

    async def stream(stream):
        received.append(await stream.receive())
        await stream.send(b"done")

    handlers = Handlers({"call": call}, {"stream": stream})
    server = await SocketTransport(deployment=server_id).serve("127.0.0.1:0", handlers)
    client = SocketTransport(deployment=client_id)
    try:
        yield client, server.address, received
    finally:
        await client.close()
        await server.stop()


@pytest.mark.parametrize(("client_id", "server_id"), [("a", "a"), ("", "a"), ("a", "")])
async def test_the_same_id_or_an_end_without_one_is_served(client_id, server_id):
    async with connected(client_id, server_id) as (client, address, _):
        assert await client.call(address, "call", b"delete", timeout_s=30) == b"done"


async def test_nothing_from_another_deployment_reaches_a_handler():
    async with connected("a", "b") as (client, address, received):
        with pytest.raises(WrongDeployment, match=f"another deployment listens at {address}"):
            await client.call(address, "call", b"delete", timeout_s=30)
        stream = client.open_stream(address, "stream")
        with pytest.raises(WrongDeployment):
            await stream.send(b"log")
            await stream.receive()
    assert received == []
