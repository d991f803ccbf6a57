"""The relay forwards bytes unchanged, and tries another server when one is down."""

import asyncio
import struct
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace

import uvloop

import native
from cluster.routing.endpoint import Endpoint, Target
from endpoints.__main__ import Endpoints
from endpoints.relay import RegionRelay, Relay, _ClientConnection
from runtime.network.engine_sockets import host_of
from runtime.network.keepalive import enable_fast_keepalive
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.waiting import wait_until_async

_PORT = 19456
"""Below the range of tests/harness/ports.py, in which the deployments of parallel tests listen."""
_RELAY = f"127.0.0.1:{_PORT}"


def _target(id: str, server: asyncio.Server) -> Target:
    host, port = server.sockets[0].getsockname()
    return Target(id, f"{host}:{port}", writes=False, serves=True)


async def _server(name: bytes) -> asyncio.Server:
    """Start a server that sends its name, and then echoes until the client has finished."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(name)
        while data := await reader.read(100_000):
            writer.write(data)
            await writer.drain()
        writer.close()

    return await asyncio.start_server(answer, "127.0.0.1", 0)


def _run(scene: Callable[[], Awaitable[None]]) -> None:
    """Run on the event loop that the real process uses."""
    uvloop.run(scene())  # type: ignore[arg-type]


async def _talk(said: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", _PORT)
    writer.write(said)
    writer.write_eof()
    heard = await reader.read()
    writer.close()
    return heard


def test_everything_arrives_in_both_directions() -> None:
    async def scene() -> None:
        server = await _server(b"db2:")
        relay = Relay(_RELAY, lambda _: [_target("db2", server)])
        await relay.start()
        much = bytes(range(256)) * 20_000
        assert await _talk(much) == b"db2:" + much
        await relay.close()
        server.close()

    _run(scene)


def test_only_local_clients_reach_the_primary_region_and_only_while_it_is_that() -> None:
    async def scene() -> None:
        server = await _server(b"east")
        relay = RegionRelay(_RELAY, lambda _: [_target("east", server)])
        await relay.start()
        # A container's proxy connects from such an address for external clients.
        remote, to_remote = await asyncio.open_connection(
            "127.0.0.1", _PORT, local_addr=("127.255.255.254", 0)
        )
        local, to_local = await asyncio.open_connection("127.0.0.1", _PORT)
        assert (await remote.read(4), await local.read(4)) == (b"", b"east")
        await relay.close()
        assert await local.read() == b""
        for each in (to_remote, to_local, server):
            each.close()

    _run(scene)


def test_the_next_server_is_tried_when_one_is_down() -> None:
    async def scene() -> None:
        gone, server = await _server(b"gone"), await _server(b"db3")
        order = [_target("db2", gone), _target("db3", server)]
        gone.close()
        relay = Relay(_RELAY, lambda _: order)
        await relay.start()
        assert await _talk(b"") == b"db3"
        await relay.close()
        server.close()

    _run(scene)


def test_connections_are_counted_for_each_server() -> None:
    async def scene() -> None:
        server, seen = await _server(b"!"), list[int]()

        def choose(connections: Counter[str]) -> list[Target]:
            seen.append(connections["db2"])
            return [_target("db2", server)]

        relay = Relay(_RELAY, choose)
        await relay.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", _PORT)
        assert await reader.read(1) == b"!"
        await _talk(b"")
        assert seen == [0, 1]
        writer.close()
        await wait_until_async(lambda: not relay.connections["db2"], interval_s=0.001)
        await relay.close()
        server.close()

    _run(scene)


def test_a_client_that_waits_for_a_server_is_disconnected_when_the_relay_closes() -> None:
    async def scene() -> None:
        chosen = asyncio.Event()

        def choose(_: Counter[str]) -> list[Target]:
            chosen.set()
            return []

        relay = Relay(_RELAY, choose)
        await relay.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", _PORT)
        await chosen.wait()
        await relay.close()
        async with asyncio.timeout(10):
            assert await reader.read() == b""
        writer.close()

    _run(scene)


def test_nothing_is_held_back_from_a_server_that_speaks_first() -> None:
    """MySQL speaks first. Its client may send bytes that PostgreSQL would take for a cancel request."""

    async def scene() -> None:
        server = await _server(b"hello")
        relay = Relay(_RELAY, lambda _: [_target("db2", server)])
        await relay.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", _PORT)
        assert await reader.readexactly(5) == b"hello"
        writer.write(said := struct.pack("!IIII", 16, 80877102, 7, 1234))
        assert await reader.readexactly(len(said)) == said
        writer.close()
        await relay.close()
        server.close()

    _run(scene)


def test_a_client_of_another_machine_never_reaches_an_instance_on_loopback() -> None:
    local, remote = Target("db1", "127.0.0.11:5440", True, True), Target("db2", "192.0.2.2:5481", False, True)
    relay = Relay(_RELAY, lambda _: [local, remote])
    for host, expected in ("127.0.0.1", [local, remote]), ("192.0.2.9", [remote]):
        client = _ClientConnection(relay)
        client.host, relay._clients[host] = host, set()
        assert relay._targets_for(client) == expected


def test_only_the_sessions_of_an_unresponsive_reader_are_closed(monkeypatch) -> None:
    monkeypatch.setattr("endpoints.relay._READS_BEFORE_LENDING", 1)

    async def scene() -> None:
        server, endpoints = await _server(b"db:"), Endpoints(SocketTransport(), "127.0.0.1:1")
        db2, db3 = endpoints._targets = [replace(_target(id, server), writes=False) for id in ("db2", "db3")]
        endpoints._desired = [Endpoint("reader", _RELAY)]
        await endpoints._listen()
        sessions = []
        for _ in range(2):
            sessions.append(await asyncio.open_connection("127.0.0.1", _PORT))
            assert await sessions[-1][0].readexactly(3) == b"db:"
        sessions[0][1].write(b"now in a thread")
        assert await sessions[0][0].readexactly(15) == b"now in a thread"
        await wait_until_async(lambda: endpoints._threads._sources or not native.has())
        endpoints._targets = [replace(db2, serves=False, unresponsive=True), replace(db3, serves=False)]
        endpoints._disconnect_lost_instances()
        assert await asyncio.wait_for(sessions[0][0].read(), 10) == b""
        sessions[1][1].write(b"still here")
        assert await sessions[1][0].readexactly(10) == b"still here"
        endpoints._threads.close()
        endpoints._desired = []
        await endpoints._listen()
        for each in (server, *(writer for _, writer in sessions)):
            each.close()

    _run(scene)


def test_sessions_end_when_their_instance_is_no_longer_wanted() -> None:
    async def scene() -> None:
        server = await _server(b"db1:")
        relay = Relay(_RELAY, lambda _: [_target("db1", server)])
        await relay.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", _PORT)
        assert await reader.readexactly(4) == b"db1:"
        relay.keep_only(["db1"])
        writer.write(b"still here")
        assert await reader.readexactly(10) == b"still here"
        relay.keep_only(["db2"])
        assert await asyncio.wait_for(reader.read(), 10) == b""
        await relay.close()
        for each in (writer, server):
            each.close()

    _run(scene)


def test_a_closed_connection_accepts_queries_and_socket_options() -> None:
    async def scene() -> None:
        server, ended = await _server(b""), asyncio.Event()

        class ClosingProtocol(asyncio.Protocol):
            """A protocol that records when its connection is lost."""

            def connection_lost(self, error: Exception | None) -> None:
                ended.set()

        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_connection(ClosingProtocol, *server.sockets[0].getsockname())
        transport.abort()
        await ended.wait()
        enable_fast_keepalive(transport)
        assert host_of(asyncio.BaseTransport({"peername": None}), "peername") == ""
        server.close()

    _run(scene)


def test_the_next_server_is_tried_when_one_closes_the_connection_at_once(monkeypatch) -> None:
    async def scene() -> None:
        rude, server = await _server(b""), await _server(b"db3")
        order, connect = [_target("db2", rude), _target("db3", server)], uvloop.Loop.create_connection

        async def with_reset(loop, protocol, host, port, **more):
            """A real reset only occasionally arrives this early."""
            transport, made = await connect(loop, protocol, host, port, **more)
            if order[0].sql == f"{host}:{port}":
                transport.abort()
            return transport, made

        monkeypatch.setattr(uvloop.Loop, "create_connection", with_reset)
        relay = Relay(_RELAY, lambda _: order)
        await relay.start()
        assert await asyncio.wait_for(_talk(b""), 10) == b"db3"
        await relay.close()
        for each in (rude, server):
            each.close()

    _run(scene)


def test_a_silent_client_does_not_outlast_its_instance_connection(monkeypatch) -> None:
    monkeypatch.setattr("endpoints.relay._LINGER_S", 0.01)

    async def scene() -> None:
        server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
        relay = Relay(_RELAY, lambda _: [_target("db2", server)])
        await relay.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", _PORT)
        assert await reader.read() == b""
        await wait_until_async(lambda: not relay.connections["db2"], 20, interval_s=0.01)
        await relay.close()
        writer.close()
        server.close()

    _run(scene)
