"""A control port with the auth interceptor and stub handlers."""

import time
from dataclasses import replace

from prometheus_client import CollectorRegistry

from clients.service import Service
from control_plane.auth.audit import AuditLog
from control_plane.auth.interceptor import AuthInterceptor
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state import access_tokens
from proto import rights_pb2 as pb
from runtime.clock import RealClock
from runtime.rpc.socket_transport import SocketTransport


class Port:
    """The auth interceptor in front of handlers that only record their calls."""

    def __init__(self, folder, owners):
        self.metadata, self.registry = Metadata(SqliteStore(folder / "metadata.db")), CollectorRegistry()
        self.audit = AuditLog(self.metadata, RealClock(), self.registry)
        self.guard = AuthInterceptor(self.metadata, self.audit, owners, RealClock())
        self.reached, self.address = [], ""

    async def handle(self, request):
        self.reached.append(request)
        return b""

    async def ask(self, request, token="", reply=pb.NoteReply):
        transport = SocketTransport(token=token)
        try:
            return await Service(request.DESCRIPTOR.file).ask(transport, self.address, request, reply)
        finally:
            await transport.close()

    async def token(self, name, right, age_s=0):
        new = access_tokens.new_token(f"secret-of-{name}", name, right, 600, time.time() - age_s)
        await self.metadata.change(lambda state: replace(state, tokens=(*state.tokens, new)))
        return f"secret-of-{name}"

    async def lines(self):
        return [(each.who, each.what, each.result) for each in await self.audit.lines()]
