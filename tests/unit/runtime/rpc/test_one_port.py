"""One port serves streams and gRPC."""

import os
import subprocess
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

import grpc
import pytest

from runtime.rpc import stream_client, stream_server
from runtime.rpc.admission import AdmissionPolicy
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers
from volume.errors import StaleEpoch


@pytest.fixture(autouse=True)
def _short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    for end in (stream_client, stream_server):
        monkeypatch.setattr(end, "CONNECT_TIMEOUT_S", 60)


async def _echo(request: bytes) -> bytes:
    if request == b"refuse":
        raise StaleEpoch("too old")
    return request


async def test_streams_and_grpc_share_a_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (temporary := tmp_path / ("long" * 40)).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    transport, large = SocketTransport(), os.urandom(3_000_000)
    server = await transport.serve("127.0.0.1:0", Handlers({"/test/Echo": _echo}))
    async with AsyncExitStack() as stack, grpc.aio.insecure_channel(server.address) as channel:
        stack.push_async_callback(server.stop)
        stack.push_async_callback(transport.close)
        echo = channel.unary_unary("/test/Echo")
        assert await echo(large) == large
        assert await transport.call(server.address, "/test/Echo", large, timeout_s=60) == large
        with pytest.raises(grpc.RpcError, match="StaleEpoch: too old"):
            await echo(b"refuse")
        with pytest.raises(grpc.RpcError, match="speaks protocol 2"):
            await echo(b"", metadata=(("sixfold-protocol", "2"),))
        assert os.listdir(temporary) == []


_OWN_CALL = """
import asyncio, sys
from runtime.rpc.socket_transport import SocketTransport, Handlers

async def main():
    transport = SocketTransport()
    server = await transport.serve("127.0.0.1:0", Handlers({"echo": lambda data: asyncio.sleep(0, data)}))
    print(await transport.call(server.address, "echo", b"hello", timeout_s=60), "grpc" in sys.modules)

asyncio.run(main())
"""


def test_our_own_calls_do_not_load_grpc() -> None:
    printed = subprocess.check_output(
        [sys.executable, "-c", _OWN_CALL], cwd=Path(__file__).parents[4], text=True
    )
    assert printed == "b'hello' False\n"


async def test_the_compressed_request_of_an_unauthenticated_client_is_not_read() -> None:
    policy, large = AdmissionPolicy(), bytes(3_000_000)
    policy.is_authenticated = lambda who: who.token == "secret"
    server = await SocketTransport().serve("127.0.0.1:0", Handlers({"/test/Echo": _echo}), policy)
    async with AsyncExitStack() as stack, grpc.aio.insecure_channel(server.address) as channel:
        stack.push_async_callback(server.stop)
        echo, gzip = channel.unary_unary("/test/Echo"), grpc.Compression.Gzip
        assert await echo(large, compression=gzip) == b""
        assert await echo(large, compression=gzip, metadata=[("authorization", "Bearer secret")]) == large
