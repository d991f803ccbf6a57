"""A TCP relay that listens at an endpoint and forwards bytes between each client and an instance.

Every machine relays, at the cost of one more network hop. A connection string that lists instances would be
outdated when an instance moves, and most MySQL clients accept no such list.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

from cluster.routing.endpoint import Target
from endpoints.cancel_routing import Session, StartupParser, prefer_awaited
from endpoints.relay_threads import RelayThreads
from endpoints.tls_requirement import TlsRequirement
from native import core
from runtime.logs import get_logger
from runtime.loops import cancel_and_wait, poll_until
from runtime.network.addresses import host_and_port, is_loopback
from runtime.network.engine_sockets import client_of, connect_for, host_of, may_connect
from runtime.network.keepalive import enable_fast_keepalive
from runtime.network.other_users import RELAYED_USER_HOST
from runtime.rpc.pipe import PipeEnd
from volume.limits import CALL_TIMEOUT_S

events = get_logger("endpoints")

_CONNECT_S: Final = 1.0
_TIMEOUT_S: Final = 10.0
"""How long a new client waits for a reachable instance. A failover takes a few seconds."""

_READER_TIMEOUT_S: Final = 30.0
"""The same at an endpoint for reads, whose reader may have to start during a bulk load."""

_LINGER_S: Final = 5.0
"""How long a client may keep its connection after the instance has closed the other one."""

_READS_BEFORE_LENDING: Final = 16
"""Lending a socket to a thread costs more than it saves for a short session, or while the receiver is slow."""

_RETRY_S: Final = 0.2
_LOCAL_HOSTS: Final = ("127.0.0.1", "::1", RELAYED_USER_HOST)


class _Connection(PipeEnd):
    """One of the two connections that link a client to its instance. Each direction can be closed separately."""

    def __init__(self) -> None:
        super().__init__()
        self._last_data_s = 0.0
        self._peer: _Connection | None = None
        self._has_eof = False
        self._threads: RelayThreads | None = None
        self._read_count = 0
        self._lent_fd: int | None = None
        """The socket's descriptor, while a thread reads it."""

    def last_data_s(self) -> float:
        """Return when the last data arrived."""
        if self._lent_fd is None:
            return self._last_data_s
        return core.last_forwarded_s(self._lent_fd) or self._last_data_s

    def link(self, peer: "_Connection", threads: RelayThreads | None) -> None:
        """Join the two connections, and forward an EOF that has arrived before."""
        self._peer, peer._peer = peer, self
        self._threads = peer._threads = threads
        self.join(peer)
        for half in (self, peer):
            if half._has_eof:
                half._forward_eof()

    def data_received(self, data: bytes) -> None:
        self._last_data_s = time.monotonic()
        super().data_received(data)
        self._read_count += 1
        if self._read_count % _READS_BEFORE_LENDING == 0 and self._threads and self._threads.limit:
            asyncio.get_running_loop().call_soon(self._lend)  # uvloop may defer the write until then

    def take_back(self) -> None:
        """Take both directions back from the threads."""
        for half in (self, self._peer):
            if self._threads and half and half._lent_fd is not None:
                self._threads.take_back(half._lent_fd)

    def connection_lost(self, error: Exception | None) -> None:
        self.take_back()  # the descriptor is closed next, and another session may get its number
        super().connection_lost(error)

    def eof_received(self) -> bool:
        self._has_eof = True
        if self._peer is not None:
            self._forward_eof()
        return True  # the other direction stays open

    def _forward_eof(self) -> None:
        assert self._peer is not None
        if self._peer._has_eof:
            self._peer.transport.close()
            self.transport.close()
        elif not self._peer.transport.is_closing():
            self._peer.transport.write_eof()

    def _lend(self) -> None:
        """Let a thread forward what arrives here, unless earlier bytes still wait to be sent."""
        assert self._peer is not None and self._threads is not None
        source, target = self.transport, self._peer.transport
        is_open = not (self._has_eof or source.is_closing() or target.is_closing())
        if is_open and source.is_reading() and not target.get_write_buffer_size():
            fd, target_fd = (each.get_extra_info("socket").fileno() for each in (source, target))
            if self._threads.lend(fd, target_fd, self._on_return):
                source.pause_reading()
                self._lent_fd = fd

    def _on_return(self, unsent: bytes | None) -> None:
        self._last_data_s, self._lent_fd = self.last_data_s(), None
        if unsent is None:
            self.transport.abort()
        else:
            self.transport.resume_reading()  # first, because the write may pause it again
            super().data_received(unsent)


class _InstanceConnection(_Connection):
    """The connection to the instance. EOF from the engine means that the session is over, so the relay closes
    too.
    """

    def eof_received(self) -> bool:
        asyncio.get_running_loop().call_later(_LINGER_S, self.transport.close)
        return super().eof_received()


class _ClientConnection(_Connection):
    """The connection from a client."""

    def __init__(self, relay: "Relay") -> None:
        super().__init__()
        self.startup = StartupParser()
        self.tls_requirement: TlsRequirement | None = None
        self.host = ""
        self.target: Target | None = None
        """The instance that the client is connected or connecting to."""
        self.has_sent_data = asyncio.Event()
        self._relay = relay

    def waited_s(self, now_s: float) -> float:
        """Return how long the client has been waiting for a response."""
        asked_s = self.last_data_s()
        is_answered = self._peer is None or self._peer.last_data_s() >= asked_s
        return 0.0 if is_answered else now_s - asked_s

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.host = client_of(transport)
        self._relay.on_client(self)

    def data_received(self, data: bytes) -> None:
        if self._peer is None:
            self.has_sent_data.set()
        if not self.startup.is_over and self._peer is not None and self._peer._last_data_s:
            self.startup.on_server_data()
        if not self.startup.is_over:
            data = self.startup.receive(data)
            if self.startup.cancel_request:
                self._relay.on_cancel_request(self)
        if self.tls_requirement:
            data = self.tls_requirement.receive(data)
            if self.tls_requirement.refusal and not self.transport.is_closing():
                self.transport.write(self.tls_requirement.refusal)
                self.transport.close()
        if data:
            super().data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._relay.on_client_lost(self)

    def _lend(self) -> None:
        if self.startup.is_over and not self.startup.cancel_request:
            super()._lend()


async def _send_cancel_request(address: str, request: bytes) -> None:
    """Send the request, and return when the instance has processed it (it closes the connection) or is
    unreachable.
    """
    with suppress(OSError, TimeoutError):
        async with asyncio.timeout(CALL_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*host_and_port(address))
            with closing(writer):
                writer.write(request)
                await reader.read(1)


class Relay:
    """The TCP relay of one endpoint.

    `choose` takes the number of connections by instance, and returns the instances to try, best first.
    """

    def __init__(
        self,
        address: str,
        choose: Callable[[Counter[str]], list[Target]],
        resume_cluster: Callable[[str, Callable[[], Awaitable[object]]], Awaitable[None]] | None = None,
        admits: Callable[[asyncio.BaseTransport], bool] = lambda _: True,
        threads: RelayThreads | None = None,
        tls_requirement: Callable[[], TlsRequirement | None] = lambda: None,
        *,
        is_for_reads: bool = False,
        on_connection: Callable[[Target], None] = lambda _: None,
    ) -> None:
        """`resume_cluster` returns once the cluster is not paused. It takes the client's address and a function that
        waits for the client's first bytes. Without `threads`, the event loop forwards everything.
        """
        self._resume_cluster = resume_cluster
        self._admits = admits
        self._on_connection = on_connection
        self._tls_requirement = tls_requirement
        self._timeout_s = _READER_TIMEOUT_S if is_for_reads else _TIMEOUT_S
        self._threads = threads
        self.connections: Counter[str] = Counter()
        self._address = address
        self._choose = choose
        self._server: asyncio.Server | None = None
        self._clients: dict[str, set[_ClientConnection]] = {}
        """The clients by IP address."""
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Start listening. Raises OSError if the address is in use."""
        host, port = host_and_port(self._address)
        self._server = await asyncio.get_running_loop().create_server(
            lambda: _ClientConnection(self), host, port, backlog=512
        )

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        await cancel_and_wait(*self._tasks)

    def keep_only(self, instances: Collection[str], readers: Collection[str] = ()) -> None:
        """Abort the connections to all other instances, except those that were made to `readers` in that role."""
        for client in [each for clients in self._clients.values() for each in clients]:
            target = client.target
            if target and target.id not in instances and (target.writes or target.id not in readers):
                client.take_back()
                client.transport.abort()

    def on_client(self, client: _ClientConnection) -> None:
        self._clients.setdefault(client.host, set()).add(client)
        client.tls_requirement = self._tls_requirement()
        if self._admits(client.transport):
            self._start_for(client, self._connect(client))
        else:
            client.transport.abort()

    def on_cancel_request(self, client: _ClientConnection) -> None:
        self._start_for(client, self._broadcast_cancel(client))

    def on_client_lost(self, client: _ClientConnection) -> None:
        self._assign(client, None)
        self._clients[client.host].remove(client)
        if not self._clients[client.host]:
            del self._clients[client.host]

    def _assign(self, client: _ClientConnection, target: Target | None) -> None:
        if client.target is not None:
            self.connections[client.target.id] -= 1
            if not self.connections[client.target.id]:
                del self.connections[client.target.id]
        if target is not None:
            self.connections[target.id] += 1
        client.target = target

    def _start_for(self, client: _ClientConnection, work: Coroutine[Any, Any, None]) -> None:
        def on_end(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if task.cancelled():
                client.transport.close()

        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(on_end)

    async def _broadcast_cancel(self, client: _ClientConnection) -> None:
        """Send the cancel request to every instance that has a session.

        The client's connection is closed last. The client waits for that, so the request cannot cancel its
        next query.
        """
        addresses = {each.target.sql for clients in self._clients.values() for each in clients if each.target}
        request = client.startup.cancel_request
        await asyncio.gather(*(_send_cancel_request(address, request) for address in addresses))
        client.transport.close()

    def _targets_for(self, client: _ClientConnection) -> list[Target]:
        now_s = time.monotonic()
        sessions = [
            Session(each.target.id, each.waited_s(now_s))
            for each in self._clients[client.host]
            if each.startup.hides_cancel_requests and each.target
        ]
        targets = [
            it for it in self._choose(self.connections) if may_connect(client.host, host_and_port(it.sql)[0])
        ]
        return prefer_awaited(targets, sessions)

    async def _connect(self, client: _ClientConnection) -> None:
        try:
            if self._resume_cluster is not None:
                await self._resume_cluster(client.host, client.has_sent_data.wait)
        except OSError:
            return client.transport.close()
        if not await poll_until(partial(self._try_all, client), _RETRY_S, self._timeout_s):
            events.warning("endpoint.no_instance", endpoint=self._address)
            client.transport.close()

    async def _try_all(self, client: _ClientConnection) -> bool:
        """Try each instance once. Returns whether the client is connected or has disconnected."""
        for target in [] if client.transport.is_closing() else self._targets_for(client):
            if client.transport.is_closing() or await self._try(client, target):
                return True
        return client.transport.is_closing()

    async def _try(self, client: _ClientConnection, target: Target) -> bool:
        host, port = host_and_port(target.sql)
        self._assign(client, target)
        try:
            async with asyncio.timeout(_CONNECT_S):
                server = await connect_for(client.host, _InstanceConnection, host, port)
            if server.transport.is_closing():
                raise ConnectionResetError("the instance has ended the connection at once")
        except (OSError, TimeoutError):
            self._assign(client, None)
            return False
        if client.transport.is_closing():
            server.transport.close()
        else:
            if not is_loopback(host):
                enable_fast_keepalive(server.transport)
            client.link(server, self._threads)
            self._on_connection(target)
        return True


class RegionRelay(Relay):
    """A relay to the primary region. It accepts only local clients, because the primary may trust the relay's
    address.
    """

    async def close(self) -> None:
        """Also close all sessions, because none may continue with a region that is no longer the primary."""
        for client in [each for clients in self._clients.values() for each in clients]:
            client.take_back()
            client.transport.close()
        await super().close()

    async def _connect(self, client: _ClientConnection) -> None:
        if client.host and client.host in (*_LOCAL_HOSTS, host_of(client.transport, "sockname")):
            await super()._connect(client)
        else:
            events.warning(
                "endpoint.refused", client=client.host, reason="it must connect to the primary itself"
            )
            client.transport.close()
