"""The container's proxy. It forwards the fixed ports to the current writers, and the addresses of the endpoint
network (runtime/network/endpoint_network.py) to the endpoints and instances on loopback.

The engines trust loopback. The proxy connects from addresses that they do not trust (pg_hba.conf), so they ask for a
password. Relays and gateways keep those source addresses.
"""

import asyncio
import random
import sys
from collections.abc import Collection
from functools import partial
from typing import Final, NoReturn

from clients.control import endpoints_after
from clients.service import service_of
from cluster.routing.ports import CONTROL_PORT
from container.settings import INNER_PORT
from proto.clusters_pb2 import DescribeReply, DescribeRequest
from runtime import lifecycle
from runtime.network.addresses import host_and_port
from runtime.network.endpoint_network import (
    CLONE_PORTS,
    PORT_PROXY_HOST,
    endpoint_network,
    network_proxy_host,
    published,
)
from runtime.network.engine_sockets import connect_for
from runtime.rpc.pipe import PipeEnd
from runtime.rpc.socket_transport import SocketTransport
from volume.errors import VolumeError

_PORT: Final = 5440
_WRITERS: Final = {
    _PORT: f"127.0.0.1:{INNER_PORT}",
    **{port: f"{host}:{INNER_PORT}" for host, port in CLONE_PORTS.items()},
}
_CONTROL: Final = f"127.0.0.1:{INNER_PORT + CONTROL_PORT}"

_TIMEOUT_S: Final = 10.0
"""How long a new client waits for a writer: a failover takes a few seconds."""

_RETRY_S: Final = 0.1


class _Client(PipeEnd):
    """A client's connection, which is relayed to an address on loopback as soon as that accepts it."""

    def __init__(self, address: str, source: str) -> None:
        super().__init__()
        self._address = address
        self._source = source

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._joining = asyncio.create_task(self._join_server())

    async def _join_server(self) -> None:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + _TIMEOUT_S
        while loop.time() < deadline_s and not self.closed.is_set():
            try:
                self.join(await connect_for(self._source, PipeEnd, *host_and_port(self._address)))
                return
            except OSError:
                await asyncio.sleep(_RETRY_S)
        self.transport.close()


class _NetworkListeners:
    """Listens at the published address of every endpoint and instance."""

    def __init__(self) -> None:
        self._transport = SocketTransport(None)
        self._servers: dict[str, asyncio.Server | None] = {}
        """By address on loopback; None for one that cannot be published."""

    async def update(self, known_version: int) -> int:
        """Wait for a change of the routing table, and follow it. Return its version, or 0 after a failure."""
        request = DescribeRequest()
        try:
            routes = await endpoints_after(self._transport, _CONTROL, known_version)
            described = await service_of(request).ask(self._transport, _CONTROL, request, DescribeReply)
        except VolumeError:
            await asyncio.sleep(random.uniform(0.5, 1.0))
            return 0
        addresses = {each.address for each in routes.endpoints}
        for cluster in described.cluster:
            addresses |= {cluster.endpoint, *(each.sql for each in cluster.instance)}
        await self._listen(addresses - {""})
        return routes.version

    async def follow(self, version: int) -> NoReturn:
        while True:
            version = await self.update(version)

    async def _listen(self, addresses: Collection[str]) -> None:
        for gone in self._servers.keys() - set(addresses):
            if server := self._servers.pop(gone):
                server.close()
        for address in set(addresses) - self._servers.keys():
            client = partial(_Client, address, network_proxy_host())
            try:
                if published(address) == address:
                    raise OSError(f"{endpoint_network()} is too small for so many clusters")
                self._servers[address] = await asyncio.get_running_loop().create_server(
                    client, *host_and_port(published(address)), backlog=512
                )
            except OSError as error:
                self._servers[address] = None
                print(f"sixfold: other containers cannot reach {address}: {error}", file=sys.stderr)


async def _serve(stopping: asyncio.Event) -> int:
    loop, listeners = asyncio.get_running_loop(), _NetworkListeners()
    for port, writer in _WRITERS.items():
        await loop.create_server(partial(_Client, writer, PORT_PROXY_HOST), port=port, backlog=512)
    tasks: list[asyncio.Task[object]] = [asyncio.create_task(stopping.wait())]
    if endpoint_network():
        tasks.append(asyncio.create_task(listeners.follow(await listeners.update(0))))
    # For `docker exec ... psql` and the health check. uvloop closes a Unix server that nothing refers to.
    local = await loop.create_unix_server(
        partial(_Client, _WRITERS[_PORT], "127.0.0.1"), f"/run/postgresql/.s.PGSQL.{_PORT}"
    )
    print(f"Sixfold runs: the database system is ready to accept connections on port {_PORT}.", flush=True)
    for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
        task.result()
    local.close()
    return 0


if __name__ == "__main__":
    raise SystemExit(lifecycle.run(_serve))
