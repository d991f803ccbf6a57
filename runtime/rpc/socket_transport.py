"""The network transport between our processes. A server has one port, and detects the protocol from a client's first bytes.

Our own processes use streams (socket_stream.py), also for unary calls (calls.py). In Python, a message over gRPC costs
about four times as much CPU, and gRPC's threads wake up even when idle. Other programs use gRPC (grpc_bridge.py).
"""

from typing import Final

from runtime.deployment import ID_METHOD
from runtime.network.addresses import host_and_port
from runtime.rpc.admission import Admission, AdmissionPolicy
from runtime.rpc.calls import Calls, calls_handler
from runtime.rpc.grpc_bridge import GrpcBridge
from runtime.rpc.leader_discovery import ADDRESS_METHOD, LeaderClient, names_several
from runtime.rpc.stream_client import connect
from runtime.rpc.stream_server import StreamServer
from runtime.rpc.tls_by_token import AUTHORITY_METHOD, TlsByToken, check_token
from runtime.rpc.transport import Handlers, Stream
from runtime.tls.directory import ClientTls, Tls, cas_in

_CALLS: Final = "/sixfold.runtime.Streams/Calls"

PROTOCOL: Final = 3
"""The protocol version. A release that is incompatible with the previous one increases it, and STREAM_FORMAT too."""


class GrpcServer:
    """The server of one port, which serves the same handlers over our streams and over gRPC."""

    def __init__(self, handlers: Handlers, admission: Admission) -> None:
        self.address = ""
        self._bridge = GrpcBridge(handlers.unary, PROTOCOL, admission)
        calls = calls_handler(
            {**handlers.unary, ADDRESS_METHOD: self._get_address, ID_METHOD: self._get_deployment_id}
        )
        own = {_CALLS: calls, AUTHORITY_METHOD: self._send_ca}
        self._streams = StreamServer({**handlers.stream, **own}, self._bridge.take, admission)

    async def start(self, address: str) -> None:
        try:
            await self._streams.start(*host_and_port(address))
        except OSError as error:
            raise OSError(f"listen at {address}: {error.strerror or error}") from None
        self.address = f"{address.rpartition(':')[0]}:{self._streams.port}"

    async def _get_address(self, _request: bytes) -> bytes:
        return self.address.encode()

    async def _get_deployment_id(self, _request: bytes) -> bytes:
        return self._streams.admission.deployment.encode()

    async def _send_ca(self, stream: Stream) -> None:
        if tls := self._streams.admission.tls:
            await stream.send(cas_in(tls.authority)[0].encode())

    async def stop(self) -> None:
        await self._streams.stop()
        await self._bridge.stop()


class SocketTransport:
    """The `Transport` over TCP sockets. It keeps one stream of calls open to each address."""

    def __init__(
        self,
        tls: Tls | None = None,
        token: str = "",
        *,
        unused_s: float = 0.0,
        deployment: str = "",
        owners: frozenset[int] | None = None,
    ) -> None:
        """Without `tls`, a token that ends in a CA's hash enables TLS. Raises InvalidRequest.

        Calls explains `unused_s`, runtime/deployment.py the deployment ID, and `connect` the owners.
        """
        self._deployment = deployment
        self._owners = owners
        self._unused_s = unused_s
        self.tls: Final = tls
        self._token = token.strip()
        self._client_tls: ClientTls | None = tls
        if self._token:
            check_token(self._token)
            if tls is None and self._token.partition(".")[2]:
                self._client_tls = TlsByToken(self._token)
        self._calls: dict[str, Calls] = {}
        self._control_planes: dict[str, LeaderClient] = {}

    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        """Send one request. `address` may name several control planes (leader_discovery.py)."""
        if not names_several(address):
            return await self._call_one(address, method, request, timeout_s)
        if address not in self._control_planes:
            self._control_planes[address] = LeaderClient(address, self._call_one)
        return await self._control_planes[address].call(method, request, timeout_s)

    async def _call_one(self, address: str, method: str, request: bytes, timeout_s: float) -> bytes:
        calls = self._calls.get(address)
        if calls is None or calls.is_closed:
            self._calls = {other: each for other, each in self._calls.items() if not each.is_closed}
            calls = self._calls[address] = Calls(self.open_stream(address, _CALLS), self._unused_s)
        return await calls.call(method, request, timeout_s)

    def open_stream(self, address: str, method: str) -> Stream:
        return connect(address, method, self._client_tls, self._token, self._deployment, self._owners)

    async def serve(
        self, address: str, handlers: Handlers, policy: AdmissionPolicy | None = None
    ) -> GrpcServer:
        """Start a server. Raises OSError if the address is in use."""
        server = GrpcServer(handlers, Admission(self.tls, policy, self._deployment))
        await server.start(address)
        return server

    async def close(self) -> None:
        for calls in self._calls.values():
            await calls.close()
        self._calls.clear()
