"""A standby control plane relays its connections to the leader, so that any control plane's address works.

The relay copies bytes: TLS runs end to end from the caller to the leader, which authenticates the caller as
usual and closes unauthenticated connections. Those bytes are tunnelled through this machine's own TLS
connection, in which the standby tells the leader the caller's address.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from runtime.loops import cancel_and_wait
from runtime.network.addresses import host_and_port
from runtime.rpc.admission import caller_at
from runtime.rpc.pending_connections import PendingConnections
from runtime.rpc.pipe import PipeEnd
from runtime.rpc.stream_client import open_relay
from runtime.tls.directory import Tls
from volume.errors import VolumeError

_WAIT_S: Final = 5.0
"""How long a connection waits for a leader."""

_RETRY_S: Final = 0.05


class Standby:
    """The relay that listens on a control plane's address while it is not the leader."""

    def __init__(self, own: str, leader: Callable[[], str], tls: Tls | None = None) -> None:
        """`leader` returns the leader's address, or "".

        Without `tls`, the leader sees only this relay's address.
        """
        self._own = own
        self._leader = leader
        self._tls = tls
        self._server: asyncio.Server | None = None
        self._pending_connections = PendingConnections()
        """The connections that are waiting for the leader.

        The leader's own limits bound those that it has accepted.
        """
        self._relays: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Start to listen. Raises OSError if the address is in use."""
        loop, (host, port) = asyncio.get_running_loop(), host_and_port(self._own)
        self._server = await loop.create_server(
            lambda: _Relayed(self._on_connection), host, port, backlog=512
        )

    def _on_connection(self, caller: "_Relayed") -> None:
        self._relays.add(task := asyncio.create_task(self._relay(caller)))
        task.add_done_callback(self._relays.discard)
        task.add_done_callback(lambda _: caller.end())
        self._pending_connections.enter(caller.end, caller.who)

    async def _relay(self, caller: "_Relayed") -> None:
        try:
            async with asyncio.timeout(_WAIT_S):
                address = await self._connect_to_leader(caller)
        except TimeoutError:
            return
        finally:
            self._pending_connections.leave(caller.end)
        while not caller.is_closing and self._leader() in (address, ""):
            with suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    await caller.closed.wait()

    async def _connect_to_leader(self, caller: "_Relayed") -> str:
        """Connect the caller to the leader. Returns its address, or "" if the caller has disconnected."""
        while not caller.is_closing:
            if (address := self._leader()) and (address != self._own or self._server is None):
                with suppress(OSError, VolumeError):
                    if await self._connect_while_leader(caller, address):
                        return address
            await asyncio.sleep(_RETRY_S)
        return ""

    async def _connect_while_leader(self, caller: "_Relayed", address: str) -> bool:
        """Try to connect only while the address leads: a partitioned or frozen leader never responds."""
        joining = asyncio.create_task(self._join(caller, address))
        try:
            while not joining.done() and self._leader() == address and not caller.is_closing:
                await asyncio.wait([joining], timeout=_RETRY_S)
            return joining.done() and joining.result()
        finally:
            joining.cancel()

    async def _join(self, caller: "_Relayed", address: str) -> bool:
        leader = PipeEnd()
        if self._tls is None:
            await asyncio.get_running_loop().create_connection(lambda: leader, *host_and_port(address))
        else:
            await open_relay(address, caller.who.address, self._tls, leader)
        caller.join(leader)
        return True

    def stop_listening(self) -> None:
        """Stop listening, because this control plane now leads.

        Waiting connections are relayed to its own server.
        """
        if self._server is not None:
            self._server.close()
            self._server = None

    async def stop(self) -> None:
        self.stop_listening()
        await cancel_and_wait(*self._relays)


class _Relayed(PipeEnd):
    """The caller's side of a relayed connection."""

    def __init__(self, on_connected: Callable[["_Relayed"], None]) -> None:
        super().__init__()
        self._on_connected = on_connected

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.who = caller_at(self.transport)
        self._on_connected(self)

    @property
    def is_closing(self) -> bool:
        return self.transport.is_closing()

    def end(self) -> None:
        """Abort the connection and drop unsent data: a caller that does not read must not keep it open."""
        self.transport.abort()
