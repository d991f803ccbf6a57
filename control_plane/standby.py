"""A control plane that does not lead passes its connections on to the leader. So any one address reaches the cluster.

It passes bytes: TLS goes from the caller to the leader, which checks the caller as ever.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from runtime.addresses import host_and_port
from runtime.pipe import PipeEnd

_WAIT_S: Final = 5.0
"""How long a connection waits for a leader."""

_CONNECT_S: Final = 0.5
_AGAIN_S: Final = 0.05
_CONNECTIONS_MAX: Final = 200


class Standby:
    def __init__(self, own: str, leader: Callable[[], str]) -> None:
        """`leader`: its address; empty while there is none."""
        self._own = own
        self._leader = leader
        self._server: asyncio.Server | None = None
        self._passing: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Raises OSError if the address is in use."""
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: _Relayed(self._take), *host_and_port(self._own))

    def _take(self, caller: PipeEnd) -> None:
        if len(self._passing) >= _CONNECTIONS_MAX:
            caller.transport.abort()
            return
        self._passing.add(task := asyncio.create_task(self._pass_on(caller)))
        task.add_done_callback(self._passing.discard)
        task.add_done_callback(lambda _: caller.transport.close())

    async def _pass_on(self, caller: PipeEnd) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_WAIT_S):
                address, leader = await self._connect()
            caller.join(leader)
            while not caller.closed.is_set() and self._leader() in (address, ""):
                with suppress(TimeoutError):
                    await asyncio.wait_for(caller.closed.wait(), 1.0)

    async def _connect(self) -> tuple[str, PipeEnd]:
        loop = asyncio.get_running_loop()
        while True:
            if (address := self._leader()) and (address != self._own or self._server is None):
                with suppress(OSError):
                    async with asyncio.timeout(_CONNECT_S):
                        return address, (await loop.create_connection(PipeEnd, *host_and_port(address)))[1]
            await asyncio.sleep(_AGAIN_S)

    def stop_listening(self) -> None:
        """This control plane leads now. The connections that have waited go to its own server."""
        if self._server is not None:
            self._server.close()
            self._server = None

    async def stop(self) -> None:
        self.stop_listening()
        for task in self._passing:
            task.cancel()
        await asyncio.gather(*self._passing, return_exceptions=True)


class _Relayed(PipeEnd):
    def __init__(self, on_connected: Callable[[PipeEnd], None]) -> None:
        super().__init__()
        self._on_connected = on_connected

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._on_connected(self)
