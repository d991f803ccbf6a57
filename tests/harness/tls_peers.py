"""TLS servers and clients on loopback, with certificates of two test CAs."""

import time

from runtime.rpc.admission import AdmissionPolicy
from runtime.rpc.callers import caller
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers
from runtime.tls.certificates import make_ca, make_key, make_request, sign
from runtime.tls.directory import Policy, Tls, write_identity, write_policy

OURS, THEIRS = make_ca("ours", time.time()), make_ca("theirs", time.time())

WHO = "/test.Test/Who"


async def _who(_request):
    who = caller()
    return f"{who.name}|{who.token}|{who.is_encrypted}|{who.user_id}".encode()


async def _echo(stream):
    while (message := await stream.receive()) is not None:
        await stream.send(message)


class World:
    """Creates TLS identities, servers and clients, and records the connections that the servers refuse."""

    def __init__(self, folder, stack):
        self.folder, self.stack, self.refusals = folder, stack, []

    def machine(self, name, signer=OURS, age_s=0, policy=None, **more):
        key = make_key()
        certificate = sign(signer, make_request(key), name, ["localhost"], time.time() - age_s, **more)
        write_identity(self.folder / name, OURS.certificate, certificate, key)
        write_policy(self.folder / name, policy or Policy())
        return Tls.load(self.folder / name)

    def client(self, tls=None, token=""):
        transport = SocketTransport(tls, token)
        self.stack.push_async_callback(transport.close)
        return transport

    async def serve(self, tls, admits_unauthenticated=False):
        keeper = AdmissionPolicy()
        keeper.admits_unauthenticated = admits_unauthenticated
        keeper.reject = lambda who, reason: self.refusals.append((who.host, reason))
        server = await SocketTransport(tls).serve(
            "127.0.0.1:0", Handlers({WHO: _who}, {"echo": _echo}), keeper
        )
        self.stack.push_async_callback(server.stop)
        return server.address

    async def ask(self, address, tls=None, token=""):
        return (await self.client(tls, token).call(address, WHO, b"", timeout_s=20)).decode()
