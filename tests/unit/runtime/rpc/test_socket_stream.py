"""Streams over loopback are ordered, bounded and checked, and close when the other end does."""

import asyncio
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import pytest

from runtime.rpc import socket_stream, stream_client, stream_server
from runtime.rpc.socket_stream import SocketStream
from runtime.rpc.stream_client import connect
from runtime.rpc.stream_server import StreamServer
from runtime.rpc.transport import Stream
from volume.errors import InvalidRequest, PeerUnavailable, StaleEpoch
from volume.limits import MESSAGE_BYTES_MAX

pytestmark = pytest.mark.filterwarnings("error")
_LIMIT_S = 5.0
_PING = struct.pack("<IB", 0, 3)


async def _echo(stream: Stream) -> None:
    while (message := await stream.receive()) is not None:
        await stream.send(message)


@asynccontextmanager
async def _served(**handlers: Callable[[Stream], Awaitable[None]]) -> AsyncIterator[StreamServer]:
    server = StreamServer({"echo": _echo, **handlers})
    await server.start("127.0.0.1")
    try:
        async with asyncio.timeout(_LIMIT_S):
            yield server
    finally:
        await server.stop()


def _open(server: StreamServer, method: str = "echo") -> SocketStream:
    return connect(f"127.0.0.1:{server.port}", method)


async def _works(server: StreamServer) -> None:
    stream = _open(server)
    await stream.send(b"still here")
    assert await stream.receive() == b"still here"
    stream.cancel()


async def test_messages_go_both_ways_in_order_whatever_their_size() -> None:
    async with _served() as server:
        stream = _open(server)
        assert not stream.has_room, "it is not connected yet"
        sizes = [0, 1, 4, 65_530, 65_531, 65_532, 7, 65_535, 65_536, 65_537, 300_000, 0, 2]
        messages = [bytes([at]) * size for at, size in enumerate(sizes)]
        for message in messages:
            if stream.has_room:
                stream.send_nowait(message)
            else:
                await stream.send(message)
        assert [await stream.receive() for _ in messages] == messages
        stream.cancel()


@pytest.mark.parametrize("piece", [1, 3, 64, 70_000])
async def test_messages_are_put_together_from_any_pieces(piece: int) -> None:
    sizes = [0, 3, 200] if piece < 64 else [0, 65_531, 3, 65_532, 200_000, 200, 70_000]
    messages = [bytes([at + 1]) * size for at, size in enumerate(sizes)]
    sent = b"".join(struct.pack("<IB", len(message), 0) + message for message in messages)
    async with _served() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        for start in range(0, len(everything := _HELLO + sent), piece):
            writer.write(everything[start : start + piece])
            await asyncio.sleep(0)
        assert await reader.readexactly(len(_PING + sent)) == _PING + sent
        writer.close()


async def test_the_largest_message_goes_and_a_larger_one_is_refused() -> None:
    async with _served() as server:
        stream = _open(server)
        with pytest.raises(InvalidRequest, match="in one message"):
            await stream.send(bytes(MESSAGE_BYTES_MAX + 1))
        await stream.send(bytes(MESSAGE_BYTES_MAX))
        received = await stream.receive()
        assert received is not None and len(received) == MESSAGE_BYTES_MAX
        stream.cancel()


async def test_a_sender_waits_while_the_receiver_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_stream, "_UNREAD_BYTES_MAX", 100_000)
    monkeypatch.setattr(socket_stream, "_UNSENT_BYTES_MAX", 100_000)
    go, received = asyncio.Event(), []

    async def lazy(stream: Stream) -> None:
        await go.wait()
        while len(received) < 400:
            message = await stream.receive()
            assert message is not None
            received.append(int.from_bytes(message[:4], "big"))

    async with _served(lazy=lazy) as server:
        stream, sent = _open(server, "lazy"), 0

        async def sending() -> None:
            nonlocal sent
            for number in range(400):
                await stream.send(number.to_bytes(4, "big") + bytes(100_000))
                sent += 1

        task = asyncio.create_task(sending())
        before = -1
        while before != sent:
            before = sent
            await asyncio.sleep(0.05)
        assert sent < 400, "40 MB are more than all buffers between us hold"
        assert not stream.has_room
        go.set()
        await task
        assert await stream.receive() is None
        assert received == list(range(400))


async def test_the_error_of_a_handler_arrives_as_itself() -> None:
    async def fenced(stream: Stream) -> None:
        await stream.send(b"first")
        raise StaleEpoch("append in epoch 3: epoch 4 is promised")

    async with _served(fenced=fenced) as server:
        stream = _open(server, "fenced")
        for _ in range(2):
            with pytest.raises(StaleEpoch, match="epoch 4 is promised"):
                while True:
                    await stream.receive()
        with pytest.raises(StaleEpoch):
            await stream.send(b"x")


async def test_what_was_sent_before_the_end_arrives_and_then_none() -> None:
    async def three(stream: Stream) -> None:
        for message in (b"1", b"2", b"3"):
            await stream.send(message)

    async with _served(three=three) as server:
        stream = _open(server, "three")
        assert [await stream.receive() for _ in range(5)] == [b"1", b"2", b"3", None, None]


async def test_a_bug_of_the_handler_breaks_its_stream_only() -> None:
    async def bug(stream: Stream) -> None:
        raise KeyError("ours")

    async with _served(bug=bug) as server:
        with pytest.raises(PeerUnavailable):
            await _open(server, "bug").receive()
        await _works(server)


async def test_an_unknown_method() -> None:
    async with _served() as server:
        with pytest.raises(InvalidRequest, match="no method is called 'nothing'"):
            await _open(server, "nothing").receive()
        await _works(server)


_HELLO = struct.pack("<8sHH", b"SXSTREAM", 1, 4) + b"echo"


@pytest.mark.parametrize(
    ("why", "data"),
    [
        ("garbage", b"GET / HTTP/1.1\r\n\r\n"),
        ("zeros", bytes(100)),
        ("half a hello", _HELLO[:5]),
        ("a hello without its method", _HELLO[:13]),
        ("a method's name that is too long", struct.pack("<8sHH", b"SXSTREAM", 1, 201) + b"x" * 201),
        ("another format", struct.pack("<8sHH", b"SXSTREAM", 9, 4) + b"echo"),
        ("a method's name that is no text", struct.pack("<8sHH", b"SXSTREAM", 1, 4) + b"\xff\xfe\xfd\xfc"),
        ("a message too large", _HELLO + struct.pack("<IB", MESSAGE_BYTES_MAX + 1, 0)),
        ("a kind that is none", _HELLO + struct.pack("<IB", 0, 9)),
        ("half a message", _HELLO + struct.pack("<IB", 100, 0) + b"half"),
        ("an error that is no text", _HELLO + struct.pack("<IB", 2, 2) + b"\xff\xff"),
        ("nothing", b""),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_hostile_bytes_end_their_own_connection_and_no_other(
    why: str, data: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket_stream, "PING_S", 0.05)
    monkeypatch.setattr(socket_stream, "PEER_TIMEOUT_S", 0.2)
    loop = asyncio.get_running_loop()
    unhandled: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _loop, context: unhandled.append(context))
    async with _served() as server:
        other = _open(server)
        await other.send(b"before")
        assert await other.receive() == b"before"
        with monkeypatch.context() as patch:
            patch.setattr(stream_server, "CONNECT_TIMEOUT_S", 0.1)
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            writer.write(data)
            with suppress(ConnectionError):
                await reader.read()  # pings, perhaps, and then the end
        writer.close()
        await other.send(b"after")
        assert await other.receive() == b"after"
        other.cancel()
        await _works(server)
    assert unhandled == []


@pytest.mark.parametrize("head", [struct.pack("<IB", MESSAGE_BYTES_MAX + 1, 0), struct.pack("<IB", 0, 9)])
async def test_an_invalid_header_closes_the_connection_at_once(head: bytes) -> None:
    """It closes long before the silence timeout, and before any of the announced bytes is buffered."""
    async with _served() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(_HELLO + head)
        with pytest.raises(ConnectionError):
            async with asyncio.timeout(1):
                await reader.read()
                raise ConnectionError
        writer.close()


async def test_a_stream_arrives_whole_however_its_bytes_do() -> None:
    async with _served() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        for byte in _HELLO + struct.pack("<IB", 3, 0) + b"abc" + struct.pack("<IB", 0, 1):
            writer.write(bytes([byte]))
            await writer.drain()
            await asyncio.sleep(0)
        expected = struct.pack("<IB", 3, 0) + b"abc" + struct.pack("<IB", 0, 1)
        assert await reader.read() == _PING + expected
        writer.close()


async def test_silence_is_detected_and_an_idle_stream_is_not_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_stream, "PING_S", 0.03)
    monkeypatch.setattr(socket_stream, "PEER_TIMEOUT_S", 0.12)

    async def mute(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(_PING)
        await reader.read()
        writer.close()

    listener = await asyncio.start_server(mute, "127.0.0.1", 0)
    port = listener.sockets[0].getsockname()[1]

    async with _served() as server:
        idle, dead = _open(server), connect(f"127.0.0.1:{port}", "echo")
        with pytest.raises(PeerUnavailable, match="nothing received"):
            await dead.receive()
        await asyncio.sleep(0.1)
        await idle.send(b"x")
        assert await idle.receive() == b"x"
        idle.cancel()
    listener.close()


async def test_a_stall_of_this_process_is_not_the_peers_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_stream, "PING_S", 0.03)
    monkeypatch.setattr(socket_stream, "PEER_TIMEOUT_S", 0.12)
    async with _served() as server:
        stream = _open(server)
        for _ in range(3):
            await stream.send(b"x")
            assert await stream.receive() == b"x"
            time.sleep(0.15)  # noqa: ASYNC251 - the stall
        stream.cancel()


async def test_a_peer_that_is_not_read_for_long_does_not_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket_stream, "PING_S", 0.03)
    monkeypatch.setattr(socket_stream, "PEER_TIMEOUT_S", 0.12)
    monkeypatch.setattr(socket_stream, "_UNREAD_BYTES_MAX", 100_000)

    async def slow(stream: Stream) -> None:
        for number in range(3):
            await asyncio.sleep(0.2)  # its disk takes so long for one message
            message = await stream.receive()
            assert message is not None and message[0] == number
        await stream.send(b"all")

    async with _served(slow=slow) as server:
        stream = _open(server, "slow")
        for number in range(3):
            await stream.send(bytes([number]) + bytes(1_000_000))
        assert await stream.receive() == b"all"


async def test_an_end_that_only_receives_sends_pings(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other end's ping may wait behind megabytes that this end reads slowly."""
    monkeypatch.setattr(socket_stream, "PING_S", 0.05)

    async def reads(stream: Stream) -> None:
        while await stream.receive() is not None:
            pass

    async with _served(reads=reads) as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(struct.pack("<8sHH", b"SXSTREAM", 1, 5) + b"reads")
        for _ in range(50):
            writer.write(struct.pack("<IB", 1, 0) + b"x")
            await asyncio.sleep(0.01)
        writer.write(struct.pack("<IB", 0, 1))
        heard = await reader.read()
        assert heard.startswith(2 * _PING)
        writer.close()


@pytest.mark.parametrize("kind", ["only gRPC", "never", "no port", "no host"])
async def test_a_peer_that_cannot_be_reached(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_client, "CONNECT_TIMEOUT_S", 1.0)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if kind == "never":
                await reader.read()
            writer.write(b"\0\0\0\4" + bytes(5))

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as peer, asyncio.timeout(5):
        host = "a..b" if kind == "no host" else "127.0.0.1"
        stream = connect(
            f"{host}:{70_000 if kind == 'no port' else peer.sockets[0].getsockname()[1]}", "echo"
        )
        with pytest.raises(PeerUnavailable):
            await stream.send(b"x")
        with pytest.raises(PeerUnavailable):
            await stream.receive()


async def test_stopping_ends_streams_handlers_and_the_port() -> None:
    ended = asyncio.Event()

    async def waits(stream: Stream) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            ended.set()

    async with _served(waits=waits) as server:
        stream, idle = _open(server, "waits"), _open(server)
        await stream.send(b"x")
        await idle.send(b"x")
        assert await idle.receive() == b"x"
        await server.stop()
        assert ended.is_set()
        for each in (stream, idle):
            with pytest.raises(PeerUnavailable):
                await each.receive()
        with pytest.raises(PeerUnavailable):
            await _open(server).receive()


async def test_cancelling_a_stream_wakes_both_ends() -> None:
    broken = asyncio.Event()

    async def waits(stream: Stream) -> None:
        try:
            await stream.receive()
        except PeerUnavailable:
            broken.set()
            raise

    async with _served(waits=waits) as server:
        stream = _open(server, "waits")
        waiting = asyncio.create_task(stream.receive())
        await asyncio.sleep(0.05)
        stream.cancel()
        with pytest.raises(PeerUnavailable, match="cancelled"):
            await waiting
        await broken.wait()


async def test_too_many_connections_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_server, "_AUTHENTICATED_MAX", 1)
    async with _served() as server:
        first = _open(server)
        await first.send(b"x")
        assert await first.receive() == b"x"
        with pytest.raises(PeerUnavailable):
            await _open(server).receive()
        await first.send(b"y")
        assert await first.receive() == b"y"
        first.cancel()


@pytest.mark.parametrize("last", [[b"bad"], [b"bad", b"6"]])
async def test_a_taker_gets_messages_in_order_and_its_error_reaches_the_receiver(last: list[bytes]) -> None:
    stream, taken = SocketStream("test"), []

    def take(message: bytes, more_follow: bool) -> bool:
        if message == b"bad":
            raise KeyError(message)
        if message != b"odd":
            taken.append((message, more_follow))
        return message != b"odd"

    def arrive(*messages: bytes) -> None:
        data = b"".join(len(each).to_bytes(5, "little") + each for each in messages)
        stream.get_buffer(0)[: len(data)] = data
        stream.buffer_updated(len(data))

    receiving = asyncio.create_task(stream.receive(take))
    await asyncio.sleep(0)
    arrive(b"1", b"2")
    arrive(b"3")
    arrive(b"odd")
    arrive(b"4")
    assert taken == [(b"1", True), (b"2", False), (b"3", False)]
    assert await receiving == b"odd"
    receiving = asyncio.create_task(stream.receive(take))
    await asyncio.sleep(0)
    arrive(*last)
    arrive(b"5")
    with pytest.raises(KeyError):
        await receiving
    assert taken[3:] == [(b"4", False)]
