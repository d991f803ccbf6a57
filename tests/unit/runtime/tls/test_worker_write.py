"""A TLS stream whose large messages are sent by workers keeps their order, and fails like any other."""

import asyncio
import os
import random
import socket
import ssl
import threading
from contextlib import AsyncExitStack, closing

import pytest
import uvloop

from runtime.rpc.stream_format import HEAD, MESSAGE
from runtime.system.worker_threads import WorkerThreads
from tests.harness.held_workers import HeldWorkers
from tests.harness.tls_peers import World
from tests.harness.waiting import wait_until_async
from volume.errors import PeerUnavailable

_LARGE = random.Random(0).randbytes(300_000)
_THREADS = WorkerThreads(2)


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def with_echo(request, tmp_path):
    """Runs a scene with a connected stream, whose peer returns each message."""

    async def main(scene, workers):
        async with AsyncExitStack() as stack:
            world = World(tmp_path, stack)
            tls = world.machine("m1")
            stream = world.client(tls).open_stream(await world.serve(tls), "echo")
            stack.callback(stream.cancel)
            stream.workers = workers
            await stream.send(b"small")
            assert await stream.receive() == b"small"
            await scene(stream)

    with asyncio.Runner(loop_factory=request.param) as runner:
        yield lambda scene, workers: runner.run(main(scene, workers))


@pytest.mark.parametrize("buffer_bytes", [70_000, 4_000_000])
def test_messages_keep_their_order(with_echo, buffer_bytes):
    rng = random.Random(1)
    messages = [rng.randbytes(rng.choice([1, 100_000, 300_000, 1_500_000])) for _ in range(30)]

    async def scene(stream):
        async def receive():
            for number, message in enumerate(messages):
                if await stream.receive() != message:
                    pytest.fail(f"message {number} differs")

        stream._socket.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
        receiving = asyncio.create_task(receive())
        for message in messages:
            await stream.send(message)
        await receiving

    with_echo(scene, _THREADS)


def test_the_event_loop_leaves_the_session_to_the_worker(with_echo):
    async def scene(stream):
        layer, earlier = stream._socket, bytes(100_000)
        first = asyncio.create_task(stream.receive(lambda *_: False))
        await wait_until_async(stream.lend)
        stream.send_nowait(earlier)
        stream.send_nowait(_LARGE)
        layer.write(HEAD.pack(5, MESSAGE) + b"later")  # as a ping does
        await wait_until_async(lambda: first.done() or not layer.below.is_reading())
        assert not first.done() and not stream.has_room and stream.lend() is None
        await stream.workers.finish(0)
        assert [await first, await stream.receive(), await stream.receive()] == [earlier, _LARGE, b"later"]
        assert stream.has_room

    with_echo(scene, HeldWorkers())


def test_a_worker_does_not_write_to_a_reused_descriptor(with_echo):
    async def scene(stream):
        fd = stream._socket.get_extra_info("socket").fileno()
        name = os.readlink(f"/proc/self/fd/{fd}")
        stream.send_nowait(_LARGE)
        await stream.workers.until_held(1)
        stream.cancel()
        await wait_until_async(lambda: str(fd) not in _descriptors_of(name))
        near, far = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with closing(near), closing(far):
            await stream.workers.finish(0)
            for end in near, far:
                with pytest.raises(BlockingIOError):
                    end.recv(1)
        assert not _descriptors_of(name)

    with_echo(scene, HeldWorkers())


def _descriptors_of(name):
    return [
        fd for fd in os.listdir("/proc/self/fd") if os.path.realpath(f"/proc/self/fd/{fd}").endswith(name)
    ]


def test_an_error_in_the_worker_fails_the_stream(with_echo):
    async def scene(stream):
        stream.send_nowait(_LARGE)
        task = stream._socket._in_worker.task
        await stream.workers.until_held(1)
        stream.workers.held[0].set_exception(ssl.SSLError())
        with pytest.raises(PeerUnavailable):
            await stream.send(b"next")
        assert isinstance(task.exception(), ssl.SSLError)

    with_echo(scene, HeldWorkers())


async def test_the_event_loop_works_only_if_there_is_no_thread():
    assert await _THREADS.run(threading.get_ident) != threading.get_ident()
    assert await WorkerThreads(0).run(threading.get_ident) == threading.get_ident()
