"""A stream's socket that is handed to a thread loses no byte, and closes with its stream."""

import asyncio
import os
import socket
from contextlib import closing

import pytest

from runtime.rpc.socket_stream import SocketStream
from runtime.rpc.stream_format import HEAD, MESSAGE


async def _connected() -> tuple[SocketStream, socket.socket]:
    near, far = socket.socketpair()
    _, stream = await asyncio.get_running_loop().create_connection(lambda: SocketStream("test"), sock=near)
    return stream, far


@pytest.mark.parametrize("size", [100, 100_000])
async def test_undelivered_packets_go_to_the_thread(size: int) -> None:
    stream, far = await _connected()
    unread = HEAD.pack(3, MESSAGE) + b"two" + HEAD.pack(size, MESSAGE) + b"begun"
    far.sendall(HEAD.pack(3, MESSAGE) + b"one" + unread)
    assert await stream.receive() == b"one"
    with far, closing(await stream.hand_over(60, 60)) as owned:
        assert owned.link.unread == unread
        far.sendall(b"rest")
        assert await asyncio.to_thread(os.read, owned.link.fd, 10) == b"rest"
        stream.finish(None)
        assert os.read(owned.link.fd, 10) == b""


async def test_a_failed_stream_is_not_handed_over() -> None:
    stream, far = await _connected()
    with far:
        stream.cancel()
        assert await stream.hand_over(60, 60) is None
