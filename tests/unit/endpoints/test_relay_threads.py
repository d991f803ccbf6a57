"""A session whose bytes a thread forwards behaves like one on the event loop."""

import asyncio
import os
import random
import socket
import struct
import threading
import time
from contextlib import ExitStack, suppress

import pytest
import uvloop

import native
from cluster.routing.endpoint import Target
from endpoints.relay import _READS_BEFORE_LENDING, RegionRelay
from endpoints.relay_threads import _BUFFER_BYTES, RelayThreads
from tests.harness.waiting import wait_until_async

pytestmark = pytest.mark.skipif(not native.has(), reason="needs the C library")

_TIMEOUT_S = 60


async def _send(connection, data):
    await asyncio.get_running_loop().sock_sendall(connection, data)


async def _receive(connection, size):
    """Return `size` bytes, or fewer at an EOF."""
    data, loop = bytearray(), asyncio.get_running_loop()
    while len(data) < size and (more := await loop.sock_recv(connection, min(size - len(data), 65536))):
        data += more
    return data


async def _exchange(client, engine, times=1):
    for source, target in times * [(engine, client), (client, engine)]:
        await _send(source, said := os.urandom(8))
        assert await _receive(target, 8) == said


class _Scene:
    """A relay with up to three threads. The test holds both ends of each session."""

    def __init__(self, stack):
        self._stack = stack
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.setblocking(False)
        target = Target("db1", f"127.0.0.1:{self._listener.getsockname()[1]}", writes=True, serves=True)
        self.threads = RelayThreads()
        self.threads.limit = self.threads.limit and 3
        self.relay = RegionRelay("127.0.0.1:0", lambda _: [target], threads=self.threads)

    async def connect(self):
        client = socket.create_connection(self.relay._server.sockets[0].getsockname())
        engine, _ = await asyncio.get_running_loop().sock_accept(self._listener)
        for each in (client, engine):
            self._stack.enter_context(each).setblocking(False)
        return client, engine

    async def lent_session(self):
        return await self.until_lent(*await self.connect())

    async def until_lent(self, client, engine):
        while not all(each and each._lent_fd for each in self.halves(client)):
            await _exchange(client, engine)
        return client, engine

    def halves(self, client):
        """Return the relay's connections to this client and to its engine."""
        clients = self.relay._clients["127.0.0.1"]
        [half] = [it for it in clients if it.transport.get_extra_info("peername") == client.getsockname()]
        return half, half._peer

    async def until_empty(self):
        await wait_until_async(lambda: not self.relay.connections)
        assert not self.threads._sources


@pytest.fixture
def run(monkeypatch):
    for name in ("_CONNECT_S", "_LINGER_S"):
        monkeypatch.setattr(f"endpoints.relay.{name}", _TIMEOUT_S)

    async def main(test):
        errors = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        with ExitStack() as stack:
            scene = _Scene(stack)
            stack.callback(scene.threads.close)
            await scene.relay.start()
            await asyncio.wait_for(test(scene), _TIMEOUT_S)
            await scene.relay.close()
        await scene.until_empty()
        assert not errors

    return lambda test: uvloop.run(main(test))


def test_sessions_are_spread_over_the_threads_and_need_no_event_loop(run):
    async def test(scene):
        sessions = [await scene.lent_session() for _ in range(6)]
        assert [each.source_count for each in scene.threads._workers] == [4, 4, 4]
        for ends in sessions:
            for source, target in (ends, ends[::-1]):
                source.send(b"!")
                target.settimeout(_TIMEOUT_S)
                assert target.recv(1) == b"!"

    run(test)


@pytest.mark.parametrize("sender", [0, 1], ids=["client", "engine"])
def test_a_slow_receiver_stops_only_its_sender_and_loses_nothing(run, sender):
    async def test(scene):
        scene.threads.limit = 1
        ends, other = await scene.lent_session(), await scene.lent_session()
        source, target = (scene.halves(ends[0])[each] for each in (sender, 1 - sender))
        target.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
        ends[1 - sender].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 131072)
        much = random.Random(1).randbytes(8 << 20)
        sending = asyncio.create_task(_send(ends[sender], much))
        await wait_until_async(lambda: source._lent_fd is None and not source.transport.is_reading())
        await _exchange(*other, times=20)
        assert target.transport.get_write_buffer_size() <= 2 * _BUFFER_BYTES
        assert await _receive(ends[1 - sender], len(much)) == much
        await sending
        await scene.until_lent(*ends)

    run(test)


def test_a_thread_does_not_overtake_bytes_that_the_event_loop_holds(run):
    async def test(scene):
        client, engine = await scene.connect()
        await _exchange(client, engine)
        target, source = scene.halves(client)
        target.transport.set_write_buffer_limits(1 << 30)
        while target.transport.get_write_buffer_size() < 16 << 20:
            source.data_received(bytes(1 << 20))
        source._lend()
        assert source._lent_fd is None

    run(test)


@pytest.mark.parametrize("order", [1, -1], ids=["client", "engine"])
def test_each_direction_closes_separately(run, order):
    async def test(scene):
        ends = (await scene.lent_session())[::order]
        for source, target in (ends, ends[::-1]):
            await _send(source, b"last")
            source.shutdown(socket.SHUT_WR)
            assert await _receive(target, 5) == b"last"
        await scene.until_empty()

    run(test)


@pytest.mark.parametrize("order", [1, -1], ids=["client", "engine"])
def test_a_reset_closes_the_whole_session(run, order):
    async def test(scene):
        lost, other = (await scene.lent_session())[::order]
        lost.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        lost.close()
        assert await _receive(other, 1) == b""
        await scene.until_empty()

    run(test)


def test_a_failover_stops_busy_sessions_before_their_descriptors_are_reused(run):
    def flood(engine):
        engine.settimeout(_TIMEOUT_S)
        with suppress(ConnectionError):
            while True:
                engine.send(bytes(100))

    async def test(scene):
        floods = []
        for _ in range(10):
            client, engine = await scene.lent_session()
            floods.append(asyncio.create_task(asyncio.to_thread(flood, engine)))
            assert await _receive(client, 1000) == bytes(1000)
            scene.relay.keep_only(["db2"])
            assert not scene.threads._sources
            assert not any(await _receive(client, 1 << 30))
            await scene.until_empty()
        await asyncio.gather(*floods)

    run(test)


def test_cancel_routing_sees_whether_a_client_waits(run):
    async def test(scene):
        client, engine = await scene.lent_session()
        half, _ = scene.halves(client)
        for source, target in 2 * [(engine, client), (client, engine)]:
            await _send(source, b"!")
            await _receive(target, 1)
            assert bool(half.waited_s(time.monotonic())) == (source is client)
        waited_s = half.waited_s(now_s := time.monotonic())
        half.take_back()
        assert half.waited_s(now_s) == waited_s

    run(test)


def test_a_client_is_not_lent_while_it_may_still_send_a_cancel_request(run):
    async def test(scene):
        client, engine = await scene.connect()
        for _ in range(2 * _READS_BEFORE_LENDING):
            await _send(client, asks_for_tls := struct.pack("!II", 8, 80877103))
            assert await _receive(engine, 8) == asks_for_tls
        assert not scene.threads._sources

    run(test)


def test_sessions_continue_when_the_threads_stop(run):
    async def test(scene):
        ends = await scene.lent_session()
        [worker] = scene.threads._workers
        scene.threads.close()
        await _exchange(*ends, times=2 * _READS_BEFORE_LENDING)
        assert worker.epoll.closed and not worker._thread.is_alive() and not scene.threads._workers

    run(test)


@pytest.mark.parametrize("lacks", ["core", "threads"])
def test_the_event_loop_forwards_if_no_thread_can(run, monkeypatch, lacks):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    if lacks == "core":
        monkeypatch.setitem(native._failures, native.Capability.CORE, "it was not built")

    async def test(scene):
        ends = await scene.connect()
        with monkeypatch.context() as patch:
            if lacks == "threads":
                patch.setattr(threading.Thread, "start", refuse)
            await _exchange(*ends, times=2 * _READS_BEFORE_LENDING)
            assert not scene.threads._workers

    run(test)
