"""All code that needs the gRPC library. The library costs time, threads and memory, so it is imported on demand.

A gRPC request may state its version of the protocol in proto/. The server rejects any version but its own. If a handler
raises a VolumeError, the call fails with the status UNKNOWN and the details "ClassName: message".
Any other exception becomes Internal, and the server logs it.
"""

import asyncio
import os
import socket
import uuid
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from importlib import import_module
from tempfile import TemporaryDirectory
from typing import Any, Final

from runtime.logs import get_logger
from runtime.loops import cancel_and_wait
from runtime.rpc.admission import Admission, caller_at
from runtime.rpc.callers import Caller, set_caller
from runtime.rpc.calls import error_to_send
from runtime.rpc.pending_connections import PENDING_BYTES_MAX, TOO_MUCH_DATA
from runtime.rpc.pipe import PipeEnd
from runtime.rpc.transport import Unary
from volume.errors import InvalidRequest, NotTrusted, UnknownFormat
from volume.limits import MESSAGE_BYTES_MAX

events = get_logger("runtime.grpc")

_GRACE_S: Final = 1.0
"""The grace period for calls in flight when a server stops."""

_AUTHENTICATED_MAX: Final = 1000
_PROTOCOL_KEY: Final = "sixfold-protocol"
_SERVER_OPTIONS: Final = (
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
)


async def _library() -> Any:
    """Import gRPC in a thread, so that the process continues to serve requests."""
    return await asyncio.to_thread(import_module, "grpc")


class _Client(PipeEnd):
    """A gRPC client's connection. It is closed if it sends too much while it is pending."""

    def __init__(self, early: bytes, admission: Admission, who: Caller) -> None:
        super().__init__(early)
        self._admission = admission
        self._who = who
        self._received_bytes = len(early)

    def data_received(self, data: bytes) -> None:
        self._received_bytes += len(data)
        is_pending = self.transport.abort in self._admission.pending_connections
        if is_pending and self._received_bytes > PENDING_BYTES_MAX:
            self._admission.policy.reject(self._who, TOO_MUCH_DATA)
            self.transport.abort()
        else:
            super().data_received(data)


class GrpcBridge:
    """Proxies connections to a gRPC server on a private UNIX socket. The first connection starts that server."""

    def __init__(self, handlers: Mapping[str, Unary], protocol: int, admission: Admission) -> None:
        self._handlers = handlers
        self._admission = admission
        self._protocol = str(protocol)
        self._starting = asyncio.Lock()
        self._server: Any = None
        self._socket_path = ""
        self._open_files = ExitStack()
        self._clients: dict[PipeEnd, asyncio.Task[None]] = {}
        self._authenticated: set[PipeEnd] = set()
        """The authenticated clients, whose connections are no longer pending."""
        self._callers: dict[str, tuple[PipeEnd, Caller | NotTrusted]] = {}
        """Keyed by the name of our end of the client's UNIX connection, which gRPC reports to the handler as the peer."""

    def take(self, connection: asyncio.Transport, received: bytes) -> None:
        """Serve a client. `received` holds the bytes that were already read from its connection."""
        who = caller_at(connection)
        admitted: Caller | NotTrusted = who
        try:
            self._admission.admit(connection, who)
        except NotTrusted as error:
            admitted = error  # a removed machine gets this error; a plaintext client does not reach gRPC
        if admitted is not who and not who.is_encrypted:
            connection.abort()
            return
        client = _Client(received, self._admission, who)
        connection.pause_reading()
        connection.set_protocol(client)
        client.connection_made(connection)
        self._clients[client] = asyncio.create_task(self._serve(client, admitted))
        self._admission.pending_connections.enter(connection.abort, who)
        if admitted is who:
            self._mark_if_authenticated(client, who)

    def _mark_if_authenticated(self, client: PipeEnd, who: Caller) -> None:
        """Remove a client from the pending connections if it is authenticated. A token arrives only with a call."""
        pending_connections, end = self._admission.pending_connections, client.transport.abort
        if (
            end in pending_connections
            and len(self._authenticated) < _AUTHENTICATED_MAX
            and self._admission.policy.is_authenticated(who)
        ):
            pending_connections.leave(end)
            self._authenticated.add(client)

    async def _serve(self, client: PipeEnd, who: Caller | NotTrusted) -> None:
        name = f"sixfold-{uuid.uuid4().hex}"
        self._callers[name] = client, who
        try:
            async with self._starting:
                self._server = self._server or await self._start()
            client.join(await self._connect_as(name))
            await client.closed.wait()
        except (OSError, RuntimeError) as error:
            events.warning("grpc.not_served", reason=str(error))
        finally:
            client.transport.abort()
            self._admission.pending_connections.leave(client.transport.abort)
            self._authenticated.discard(client)
            del self._clients[client], self._callers[name]

    async def _connect_as(self, name: str) -> PipeEnd:
        loop, end = asyncio.get_running_loop(), socket.socket(socket.AF_UNIX)
        try:
            end.setblocking(False)
            end.bind(f"\0{name}")
            await loop.sock_connect(end, self._socket_path)
        except BaseException:
            end.close()
            raise
        return (await loop.create_unix_connection(PipeEnd, sock=end))[1]

    def _caller_of(self, peer: str, authorization: str) -> Caller:
        if (name := peer.rpartition(":")[2]) not in self._callers:
            raise NotTrusted("the connection has ended")
        client, who = self._callers[name]
        if isinstance(who, NotTrusted):
            raise type(who)(str(who))
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() == "bearer":
            self._mark_if_authenticated(client, who := replace(who, token=token.strip()))
        return who

    async def _start(self) -> Any:
        grpc = await _library()
        server = grpc.aio.server(options=_SERVER_OPTIONS)
        for method in self._handlers:
            service, _, name = method.removeprefix("/").rpartition("/")
            handler = grpc.method_handlers_generic_handler(service, {name: self._unary(grpc, method)})
            server.add_generic_rpc_handlers((handler,))
        # The socket is unlinked immediately, so no other user can reach it, and a killed process leaves no file.
        with TemporaryDirectory(prefix="sixfold-") as folder:
            path = f"{self._hold(folder)}/grpc"
            server.add_insecure_port(f"unix:{path}")
            self._socket_path = self._hold(path)
        await server.start()
        return server

    def _hold(self, path: str) -> str:
        """Return a /proc path to this file, which fits into a UNIX address and still works after the file is unlinked."""
        file = os.open(path, os.O_PATH)
        self._open_files.callback(os.close, file)
        return f"/proc/self/fd/{file}"

    def _unary(self, grpc: Any, method: str) -> Any:
        """Return the handler of a method."""

        async def answer(_requests: object, context: Any) -> bytes:
            try:
                metadata = dict(context.invocation_metadata())
                set_caller(who := self._caller_of(context.peer(), metadata.get("authorization", "")))
                requested = metadata.get(_PROTOCOL_KEY, self._protocol)
                if requested != self._protocol:
                    raise UnknownFormat(
                        f"{method}: the caller speaks protocol {requested}, this release {self._protocol}"
                    )
                # A compressed message can expand far beyond PENDING_BYTES_MAX, and gRPC expands it only when it is read.
                request = await context.read() if self._admission.policy.reads_request(who, method) else b""
                if request is grpc.aio.EOF:
                    raise InvalidRequest(f"{method}: the call has no request")
                return await self._handlers[method](request)
            except Exception as error:
                await context.abort(grpc.StatusCode.UNKNOWN, error_to_send(error, method))
                raise AssertionError("abort raises") from error

        return grpc.stream_unary_rpc_method_handler(answer)

    async def stop(self) -> None:
        """Stop the gRPC server, and close all connections. Call this only after the listener has closed."""
        await asyncio.sleep(0)  # the newest client's task must queue for the lock before we do
        async with self._starting:
            if self._server is not None:
                await self._server.stop(_GRACE_S)
        if tasks := list(self._clients.values()):
            await asyncio.wait(tasks, timeout=_GRACE_S)  # the last responses are still being relayed
        await cancel_and_wait(*tasks)
        self._open_files.close()
