"""Listens at an endpoint of a gateway, and hands each client to the engine's protocol."""

import asyncio
from typing import Final

from endpoints.gateway.gate import Front, Gate
from endpoints.gateway.wire import Wire
from endpoints.sockets import keep_alive
from runtime.addresses import host_and_port

_BACKLOG: Final = 4096


class GatewayListener:
    def __init__(self, address: str, gate: Gate, front: Front) -> None:
        self._address = address
        self._gate = gate
        self._front = front
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        """Raises OSError if the address is taken."""
        host, port = host_and_port(self._address)
        self._server = await asyncio.get_running_loop().create_server(
            lambda: Wire(self._on_client), host, port, backlog=_BACKLOG
        )

    async def close(self) -> None:
        """Existing connections stay."""
        if self._server is not None:
            self._server.close()

    def _on_client(self, client: Wire) -> None:
        self._gate.start(self._serve(client))

    async def _serve(self, client: Wire) -> None:
        try:
            keep_alive(client.transport)  # as the engines do
            await self._front.serve(client)
        except OSError:  # timeouts, too
            client.close()
        except BaseException:
            client.abort()
            raise
