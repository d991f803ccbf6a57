"""The simulated network, and each host's transport.

Requests may be delayed, lost, duplicated or reordered. The caller sees only that no response came. A stream
is ordered and reliable until it breaks. Then both ends get PeerUnavailable; on the server, the handler is
cancelled, as in gRPC, or its next call fails. A partition between two hosts drops all messages, and breaks
their streams after the keep-alive timeout.
"""

import asyncio
import errno
import random
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from typing import Any, Final

from runtime.rpc.transport import Handlers, InlineHandler, Server, Stream
from tests.harness.lent_sockets import messages_in, packet
from tests.simulation.process import Process, current_process
from volume.errors import (
    DeadlineExceeded,
    Internal,
    InvalidRequest,
    PeerUnavailable,
    VolumeError,
    error_by_name,
)
from volume.limits import MESSAGE_BYTES_MAX

KEEP_ALIVE_S: Final = 6.0
_RESEND_S: Final = 0.1
_UNDELIVERED_MAX: Final = 16
"""How many messages one end of a stream may be ahead of the other before `send` waits."""


@dataclass(slots=True)
class NetworkFaults:
    """The latency and the fault probabilities of messages."""

    latency_s: tuple[float, float] = (0.0002, 0.002)
    late: float = 0.0
    """The chance that a message takes up to `late_s` instead."""
    late_s: float = 0.5
    lost: float = 0.0
    """The chance that a request or its response is lost, or that a message breaks its stream."""
    repeated: float = 0.0


class Network:
    """The network between all simulated hosts, with its partitions."""

    def __init__(self, rng: random.Random) -> None:
        self.faults = NetworkFaults()
        self.messages = 0
        self.bugs: list[str] = []
        """The errors of handlers that are not a VolumeError."""
        self._rng = rng
        self._hosts: dict[str, Host] = {}
        self._cuts: set[tuple[str, str]] = set()
        self._connections: dict[_Connection, None] = {}

    def host(self, name: str, process: Process) -> "Host":
        """Start or restart a host, and return its transport."""
        host = self._hosts[name] = Host(self, name, process)
        return host

    def kill(self, name: str) -> None:
        """Take a host down: it no longer responds, and its streams break."""
        host = self._hosts.get(name)
        if host is not None:
            host.down = True
            host.handlers = None
            for connection in list(self._connections):
                if name in (connection.client.name, connection.server_name):
                    connection.fail(f"{name} is gone")

    def cut(self, source: str, target: str) -> None:
        """Drop all messages from `source` to `target`."""
        self._cuts.add((source, target))
        asyncio.get_running_loop().call_later(KEEP_ALIVE_S, self._keep_alive, source, target)

    def reset(self, host: str) -> None:
        """Break the host's streams at once, as a firewall does that starts to reject them."""
        for connection in list(self._connections):
            if host in (connection.client.name, connection.server_name):
                connection.fail("connection reset")

    def heal(self, host: str | None = None) -> None:
        """Remove all partitions, or those of one host."""
        self._cuts = {cut for cut in self._cuts if host is not None and host not in cut}

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self._cuts

    def _keep_alive(self, source: str, target: str) -> None:
        if (source, target) in self._cuts:
            for connection in list(self._connections):
                if {source, target} == {connection.client.name, connection.server_name}:
                    connection.fail(f"no sign of life from {source} to {target}")

    # Random choices

    def latency(self) -> float:
        self.messages += 1
        faults = self.faults
        if faults.late and self._rng.random() < faults.late:
            return self._rng.uniform(0.0, faults.late_s)
        return self._rng.uniform(*faults.latency_s)

    def loses(self) -> bool:
        return self.faults.lost > 0 and self._rng.random() < self.faults.lost

    def repeats(self) -> bool:
        return self.faults.repeated > 0 and self._rng.random() < self.faults.repeated

    def coin(self) -> bool:
        return self._rng.random() < 0.5

    def listening(self, address: str) -> "Host | None":
        host = self._hosts.get(self.host_of(address))
        return host if host is not None and not host.down and host.handlers is not None else None

    def host_of(self, address: str) -> str:
        """Return the name of the host at HOST:PORT. Processes that share a HOST are named by their whole address."""
        return address if address in self._hosts else address.rpartition(":")[0]


def as_received(error: VolumeError) -> VolumeError:
    """Return the error as the other end receives it: by class name and message."""
    kind = error_by_name(type(error).__name__)
    return kind(str(error)) if kind is not None else PeerUnavailable(str(error))


class Host:
    """One process's transport (runtime.rpc.transport.Transport)."""

    def __init__(self, network: Network, name: str, process: Process) -> None:
        self.network = network
        self.name = name
        self.process = process
        self.down = False
        self.handlers: Handlers | None = None

    async def serve(self, address: str, handlers: Handlers) -> Server:
        assert self.network.host_of(address) == self.name
        if self.handlers is not None:
            raise OSError(f"listen at {address}: address in use")
        self.handlers = handlers
        return _SimServer(self, f"{self.name}:1" if address.endswith(":0") else address)

    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        doing = f"{method} at {address}"
        if len(request) > MESSAGE_BYTES_MAX:
            raise InvalidRequest(f"{doing}: {len(request)} bytes")
        network, target = self.network, self.network.host_of(address)
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        serving: list[asyncio.Task[None]] = []
        for _ in range(2 if network.repeats() else 1):
            if not (network.loses() or network.is_cut(self.name, target)):
                delay = network.latency()
                asyncio.get_running_loop().call_later(
                    delay, self._arrive, address, method, request, answer, serving
                )
        try:
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            raise DeadlineExceeded(f"{doing}: no answer in time") from None
        finally:
            # As in gRPC, a caller's cancellation may or may not reach the handler.
            for handler in serving:
                if not handler.done() and network.coin():
                    handler.cancel()

    def _arrive(
        self,
        address: str,
        method: str,
        request: bytes,
        answer: "asyncio.Future[bytes]",
        serving: "list[asyncio.Task[None]]",
    ) -> None:
        host = self.network.listening(address)
        if host is None or host.handlers is None:
            self._reply(
                answer,
                self.network.host_of(address),
                PeerUnavailable(f"{method} at {address}: connection refused"),
            )
            return
        handler = host.handlers.unary.get(method)
        if handler is None:
            self._reply(answer, host.name, InvalidRequest(f"no method is called {method!r}"))
            return

        async def serve() -> None:
            assert host is not None
            try:
                outcome: bytes | VolumeError = await handler(request)
                assert len(outcome) <= MESSAGE_BYTES_MAX  # type: ignore[arg-type]
            except VolumeError as error:
                outcome = as_received(error)
            except Exception as error:
                outcome = _bug(self.network, method, error)
            if not host.down:
                self._reply(answer, host.name, outcome)

        serving.append(host.process.spawn(serve))

    def _reply(self, answer: "asyncio.Future[bytes]", source: str, outcome: bytes | VolumeError) -> None:
        if self.network.loses() or self.network.is_cut(source, self.name):
            return
        asyncio.get_running_loop().call_later(self.network.latency(), _settle, answer, outcome)

    def open_stream(self, address: str, method: str) -> Stream:
        return _Connection(self, address, method).near

    async def close(self) -> None:
        for connection in list(self.network._connections):
            if connection.client is self:
                connection.fail("the transport was closed")


def _settle(answer: "asyncio.Future[bytes]", outcome: bytes | VolumeError) -> None:
    if answer.done():
        return
    if isinstance(outcome, VolumeError):
        answer.set_exception(outcome)
    else:
        answer.set_result(outcome)


def _bug(network: Network, method: str, error: Exception) -> VolumeError:
    if type(error).__name__ == "DecodeError":
        return InvalidRequest(f"{method}: the message cannot be decoded")
    network.bugs.append(f"{method}: {error!r}")
    return Internal(f"{method}: {type(error).__name__}")


class _SimServer:
    """The handle of a listening host (runtime.rpc.transport.Server)."""

    def __init__(self, host: Host, address: str) -> None:
        self.address = address
        self._host = host

    async def stop(self) -> None:
        self._host.handlers = None
        for connection in list(self._host.network._connections):
            if connection.server_name == self._host.name:
                connection.fail("the server stops")


class _End:
    """One end of a stream (runtime.rpc.transport.Stream)."""

    def __init__(self, connection: "_Connection", source: str, target: str) -> None:
        self._connection = connection
        self._source = source
        self._target = target
        self._arrived: deque[bytes | None] = deque()
        self._coming: deque[tuple[float, bytes | VolumeError | None]] = deque()
        """The messages in flight, each with its arrival time if there is no partition.

        An error is the status that ends the stream.
        """
        self._changed = asyncio.Event()
        self._pumping = False
        self._receiver: tuple[asyncio.Future[None], InlineHandler | None, Context] | None = None
        """Set while `receive` waits.

        The context names its process, which receives nothing while it is frozen or dead.
        """
        self.on_lent_readable: Callable[[], object] | None = None
        """While a fast path has the stream: called instead of the receiver."""
        self.other: _End
        self.broken: VolumeError | None = None

    async def send(self, message: bytes) -> None:
        assert len(message) <= MESSAGE_BYTES_MAX
        # Yield to the loop at least once, as a real socket does.
        await asyncio.sleep(0)
        while self.broken is None and self._connection.open and self.other.undelivered >= _UNDELIVERED_MAX:
            self._changed.clear()
            await self._changed.wait()
        if self.broken is not None:
            raise self.broken
        if not self._connection.open:
            raise PeerUnavailable(f"{self._connection.doing}: the stream has ended")
        self.send_nowait(message)

    @property
    def has_room(self) -> bool:
        return self.broken is None and self._connection.open and self.other.undelivered < _UNDELIVERED_MAX

    def send_all_nowait(self, messages) -> None:
        assert self.has_room and self.on_lent_readable is None
        for message in messages:
            if self._connection.open:  # an injected fault may reset the connection, which loses the rest
                self._write(message)

    def send_nowait(self, message: bytes) -> None:
        assert self.has_room and self.on_lent_readable is None
        self._write(message)

    def _write(self, message: bytes) -> None:
        if self._connection.network.loses():
            self._connection.fail("connection reset")
        else:
            self.other.expect(message)

    async def receive(self, take: InlineHandler | None = None) -> bytes | None:
        self._offer(take)
        while not self._arrived:
            if self.broken is not None:
                raise self.broken
            self._receiver = asyncio.get_running_loop().create_future(), take, copy_context()
            try:
                await self._receiver[0]
            finally:
                self._receiver = None
        message = self._arrived.popleft()
        if message is None:
            self._arrived.append(None)
        self.other._changed.set()
        return message

    def cancel(self) -> None:
        self._connection.fail("cancelled")

    def _offer(self, take: InlineHandler | None) -> None:
        arrived = self._arrived
        while take and arrived and (message := arrived[0]) is not None:
            arrived.popleft()  # first, because `take` may lend the stream
            if not take(message, bool(arrived)):
                arrived.appendleft(message)
                return
            self.other._changed.set()

    @property
    def can_lend(self) -> bool:
        """As SocketStream.lend: a taker waits for the next message, and there is room to send."""
        if self._receiver is None or self._arrived or not self.has_room:
            return False
        waiting, take, _ = self._receiver
        return take is not None and not waiting.done()

    def _tell_receiver(self) -> None:
        if self.on_lent_readable is not None:
            self.on_lent_readable()
            return
        if self._receiver is None:
            return
        waiting, take, context = self._receiver
        if take is None:
            self._on_readable(waiting, take)
        else:
            asyncio.get_running_loop().call_later(0, self._on_readable, waiting, take, context=context)

    def _on_readable(self, waiting: "asyncio.Future[None]", take: InlineHandler | None) -> None:
        if waiting.done():
            return
        try:
            self._offer(take)
        except Exception as error:
            waiting.set_exception(error)
            return
        if self._arrived or self.broken is not None:
            waiting.set_result(None)

    # Incoming messages

    @property
    def undelivered(self) -> int:
        return len(self._coming) + len(self._arrived)

    def expect(self, message: bytes | VolumeError | None) -> None:
        """Queue a message from the other end. Messages arrive in order, each later than the previous one."""
        loop = asyncio.get_running_loop()
        earliest = self._coming[-1][0] if self._coming else 0.0
        self._coming.append((max(earliest, loop.time() + self._connection.network.latency()), message))
        if not self._pumping:
            self._pumping = True
            sender = current_process.get()
            loop.call_at(self._coming[0][0], self._pump, context=sender and sender.outside)

    def _pump(self) -> None:
        self._pumping = False
        loop = asyncio.get_running_loop()
        network = self._connection.network
        if network.is_cut(self._target, self._source):
            # Retransmit until the partition heals, or the keep-alive timeout breaks the stream.
            if self._coming and self.broken is None:
                if not self._connection.open and self._coming[0][0] + KEEP_ALIVE_S < loop.time():
                    self.break_off(PeerUnavailable(f"{self._connection.doing}: no sign of life"))
                    return
                self._pumping = True
                loop.call_later(_RESEND_S, self._pump)
            return
        while self._coming and self._coming[0][0] <= loop.time():
            message = self._coming.popleft()[1]
            if isinstance(message, VolumeError):
                self.break_off(message)
            else:
                self._arrived.append(message)
                self._changed.set()
                self._tell_receiver()
        if self._coming:
            self._pumping = True
            loop.call_at(self._coming[0][0], self._pump)

    def break_off(self, reason: VolumeError) -> None:
        if self.broken is None:
            self.broken = reason
            self._coming.clear()
            self._tell_receiver()
            self._changed.set()


class LentStream:
    """One end of a stream, as the non-blocking socket of a fast path (sim_io.py)."""

    def __init__(
        self, end: _End, process: Process, on_readable: Callable[[], None], on_send: Callable[[bytes], None]
    ) -> None:
        self._end = end
        self._on_send = on_send
        self._received = b""
        loop = asyncio.get_running_loop()
        end.on_lent_readable = lambda: loop.call_later(0, on_readable, context=process.outside)

    def take_back(self, unread: bytes, unsent: bytes) -> None:
        self._end.on_lent_readable = None
        self._end._arrived.extendleft(reversed(messages_in(unread + self._received)))
        self._send(messages_in(unsent))
        if self.is_readable:
            self._end._tell_receiver()

    @property
    def is_readable(self) -> bool:
        return bool(self._received or self._end._arrived) or self._end.broken is not None

    def read(self, size: int) -> bytes:
        if not self.is_readable:
            raise OSError(errno.EAGAIN, "nothing has arrived")
        self._end._offer(self._take)
        data, self._received = self._received[:size], self._received[size:]
        return data

    def _take(self, message: bytes, has_more: bool) -> bool:
        self._received += packet(message)
        return True

    def write(self, data: bytes) -> None:
        for message in (messages := messages_in(data)):
            self._on_send(message)
        if not self._end.has_room:
            raise OSError(errno.EAGAIN, "the socket is full")
        self._send(messages)

    def _send(self, messages: Sequence[bytes]) -> None:
        for message in messages:
            if self._end.broken is None and self._end._connection.open:
                self._end._write(message)


class _Connection:
    """A stream: the client's end, the server's end, and the handler's task."""

    def __init__(self, client: Host, address: str, method: str) -> None:
        self.network = client.network
        self.client = client
        self.server_name = self.network.host_of(address)
        self.doing = f"{method} at {address}"
        self.near = _End(self, client.name, self.server_name)
        self.far = _End(self, self.server_name, client.name)
        self.near.other, self.far.other = self.far, self.near
        self.open = True
        self._handler: asyncio.Task[Any] | None = None
        self.network._connections[self] = None
        loop = asyncio.get_running_loop()
        loop.call_later(self.network.latency(), self._connect, address, method, loop.time() + KEEP_ALIVE_S)

    def _connect(self, address: str, method: str, give_up: float) -> None:
        loop = asyncio.get_running_loop()
        if not self.open:
            return
        cut = self.network.is_cut(self.client.name, self.server_name)
        if cut and loop.time() < give_up:
            loop.call_later(_RESEND_S, self._connect, address, method, give_up)
            return
        host = self.network.listening(address)
        if cut or host is None or host.handlers is None or method not in host.handlers.stream:
            self.fail("connection refused")
            return
        handler = host.handlers.stream[method]
        self._handler = host.process.spawn(lambda: handler(self.far))
        self._handler.add_done_callback(self._on_handler_done)

    def _on_handler_done(self, task: "asyncio.Task[Any]") -> None:
        if not self.open:
            # The stream is already broken, so the handler's result matters only if it is a bug.
            error = None if task.cancelled() else task.exception()
            if error is not None and not isinstance(error, VolumeError):
                self.network.bugs.append(f"{self.doing}: {error!r}")
            return
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if error is None:
            self.near.expect(None)
            self._close()
        elif isinstance(error, VolumeError):
            # The status follows the messages already sent and, like them, does not cross a partition.
            self.near.expect(as_received(error))
            self._close()
        else:
            if isinstance(error, Exception):
                _bug(self.network, self.doing, error)
            self.fail("the handler is gone")

    def _close(self) -> None:
        self.open = False
        self.network._connections.pop(self, None)

    def fail(self, why: str) -> None:
        """Break the stream. Each end notices after its own delay."""
        if not self.open:
            return
        self._close()
        loop = asyncio.get_running_loop()
        reason = PeerUnavailable(f"{self.doing}: {why}")
        loop.call_later(self.network.latency(), self.near.break_off, reason)
        if self._handler is not None and self.network.coin():
            loop.call_later(self.network.latency(), self._handler.cancel)
        else:
            loop.call_later(self.network.latency(), self.far.break_off, reason)
