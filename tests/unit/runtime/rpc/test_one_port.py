"""One port serves streams and gRPC, and a process with two ports, as in release 0.1.0, is still reached."""

import asyncio
import os
import subprocess
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

import grpc
import pytest

from proto.runtime_pb2 import LocateReply
from runtime.rpc import stream_client, stream_server
from runtime.rpc.admission import AdmissionPolicy
from runtime.rpc.calls import calls_handler
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.stream_server import StreamServer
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
        found = LocateReply.FromString(await channel.unary_unary("/sixfold.runtime.Streams/Locate")(b""))
        assert f"127.0.0.1:{found.port}" == server.address
        with pytest.raises(grpc.RpcError, match="StaleEpoch: too old"):
            await echo(b"refuse")
        with pytest.raises(grpc.RpcError, match="speaks protocol 2"):
            await echo(b"", metadata=(("sixfold-protocol", "2"),))
        assert os.listdir(temporary) == []


async def test_a_port_that_speaks_only_grpc_is_asked_for_its_streams() -> None:
    async def locate(_request: bytes, _context: object) -> bytes:
        return LocateReply(port=streams.port, process=streams.process).SerializeToString()

    streams = StreamServer({"/sixfold.runtime.Streams/Calls": calls_handler({"echo": _echo})})
    methods = {"Locate": grpc.unary_unary_rpc_method_handler(locate)}
    old = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("sixfold.runtime.Streams", methods)])
    port, transport = old.add_insecure_port("127.0.0.1:0"), SocketTransport()
    await asyncio.gather(streams.start("127.0.0.1"), old.start())
    try:
        assert await transport.call(f"127.0.0.1:{port}", "echo", b"hello", timeout_s=60) == b"hello"
    finally:
        await asyncio.gather(transport.close(), streams.stop(), old.stop(None))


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
