"""The container's proxy, and its only process that listens beyond loopback. It forwards each client to the current
writer.

PostgreSQL trusts loopback, except for one address (pg_hba.conf). The proxy connects from that address, so
PostgreSQL asks for a password. The proxy must never forward to a relay such as the reader endpoint, which connects
from a trusted address.
"""

import asyncio
import socket
from functools import partial
from typing import Final

from container.settings import INNER_PORT
from endpoints.sockets import enable_keepalive
from runtime import lifecycle
from runtime.rpc.pipe import PipeEnd

_PORT: Final = 5440
_WRITERS: Final = {_PORT: "127.0.0.1", **{5500 + clone: f"127.0.{clone}.1" for clone in range(1, 9)}}
_UNTRUSTED: Final = "127.255.255.254"
_IP_BIND_ADDRESS_NO_PORT: Final = 24
"""Without this option, each connection would block a local port for a minute after it is closed."""

_TIMEOUT_S: Final = 10.0
"""How long a new client waits for a writer: a failover takes a few seconds."""

_RETRY_S: Final = 0.1


class _Client(PipeEnd):
    """A client's connection, which is relayed to a writer as soon as one accepts it."""

    def __init__(self, writer: str, source: str) -> None:
        super().__init__()
        self._writer = writer
        self._source = source

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        enable_keepalive(transport)
        self._joining = asyncio.create_task(self._join_writer())

    async def _join_writer(self) -> None:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + _TIMEOUT_S
        while loop.time() < deadline_s and not self.closed.is_set():
            try:
                self.join(await self._connect())
                return
            except OSError:
                await asyncio.sleep(_RETRY_S)
        self.transport.close()

    async def _connect(self) -> PipeEnd:
        loop = asyncio.get_running_loop()
        with socket.socket() as inner:
            inner.setblocking(False)
            inner.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            inner.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            inner.bind((self._source, 0))
            await loop.sock_connect(inner, (self._writer, INNER_PORT))
            return (await loop.create_connection(PipeEnd, sock=inner.dup()))[1]


async def _serve(stopping: asyncio.Event) -> int:
    loop = asyncio.get_running_loop()
    for port, writer in _WRITERS.items():
        await loop.create_server(partial(_Client, writer, _UNTRUSTED), port=port, backlog=512)
    # For `docker exec ... psql` and the health check.
    await loop.create_unix_server(
        partial(_Client, _WRITERS[_PORT], "127.0.0.1"), f"/run/postgresql/.s.PGSQL.{_PORT}"
    )
    print(f"Sixfold runs: the database system is ready to accept connections on port {_PORT}.", flush=True)
    await stopping.wait()
    return 0


if __name__ == "__main__":
    raise SystemExit(lifecycle.run(_serve))
