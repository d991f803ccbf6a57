"""A peer can be reached although every byte takes 100 ms or more in each direction."""

import asyncio
from contextlib import closing, suppress

from runtime.network.addresses import host_and_port
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers
from volume.errors import VolumeError

_ONE_WAY_S = 0.1


async def _pass_on_late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(65536):
            await asyncio.sleep(_ONE_WAY_S)
            writer.write(data)


async def test_a_distant_peer_answers_even_a_caller_with_short_deadlines() -> None:
    async def echo(request: bytes) -> bytes:
        return request

    async def delay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(3 * _ONE_WAY_S)  # TCP's handshake
        far_reader, far_writer = await asyncio.open_connection(*host_and_port(server.address))
        await asyncio.gather(_pass_on_late(reader, far_writer), _pass_on_late(far_reader, writer))

    transport = SocketTransport()
    server = await transport.serve("127.0.0.1:0", Handlers(unary={"/echo": echo}, stream={}))
    async with asyncio.TaskGroup() as relaying, asyncio.timeout(30):
        relay = await asyncio.start_server(lambda *ends: relaying.create_task(delay(*ends)), "127.0.0.1", 0)
        address, answer = f"127.0.0.1:{relay.sockets[0].getsockname()[1]}", b""
        try:
            while not answer:
                with suppress(VolumeError):
                    answer = await transport.call(address, "/echo", b"hello", timeout_s=0.3)
        finally:
            relay.close()
            await transport.close()
            await server.stop()
    assert answer == b"hello"
