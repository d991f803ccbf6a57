"""The control port with TLS: unauthenticated clients do not displace members, and a relayed caller keeps its
address and role.
"""

import asyncio
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace

import grpc
import pytest

from clients.control import CONTROL
from cluster.security.roles import AccessRole
from control_plane.election.standby import Standby
from control_plane.machines import join_rules
from control_plane.state.models.machines import Machine
from control_plane.state.models.pki import Pki
from proto import control_pb2 as pb
from runtime.network.addresses import host_and_port
from runtime.rpc import pending_connections, stream_server
from runtime.rpc.pipe import PipeEnd
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.stream_client import open_relay
from runtime.rpc.stream_format import WELCOME, hello_for
from runtime.rpc.tls_by_token import TlsByToken
from runtime.rpc.transport import Handlers
from runtime.tls.directory import Policy, ca_hash, new_context, write_policy
from tests.harness.ports import free_ports
from tests.harness.tls_peers import OURS, World
from tests.unit.control_plane.auth.intercepted_port import Port
from volume.errors import InvalidRequest, NotAllowed, NotTrusted, PeerUnavailable

FAILOVER = CONTROL.method(pb.FailoverRequest)
JOIN = "/sixfold.machines.Machines/Join"
CALLS = "/sixfold.runtime.Streams/Calls"
FAR = "127.0.0.7"


class Leader(World):
    """Three machines: m1 leads, m2 has a standby control plane, and m3 has none."""

    async def start(self):
        self.port, self.tls = Port(self.folder, None), self.machine("m1")
        self.stack.push_async_callback(self.port.metadata.close)
        machines = tuple(Machine(name, "az1", name, 0, name != "m3") for name in ("m1", "m2", "m3"))
        trust = Pki(OURS.certificate, OURS.key, False)
        await self.port.metadata.change(lambda state: replace(state, machines=machines, pki=trust))
        self.jane = f"{await self.port.token('jane', AccessRole.OPERATE)}.{ca_hash(OURS.certificate)}"
        handlers = self.port.guard.before(Handlers(dict.fromkeys((FAILOVER, JOIN), self.port.handle)))
        server = await SocketTransport(self.tls).serve("127.0.0.1:0", handlers, self.port.guard)
        self.stack.push_async_callback(server.stop)
        self.address = server.address

    async def standby(self, name):
        address = f"127.0.0.1:{free_ports(1)}"
        await (standby := Standby(address, lambda: self.address, self.machine(name))).start()
        self.stack.push_async_callback(standby.stop)
        return address

    async def from_remote_host(self, address):
        """Return an address whose connections reach `address` from the host FAR."""
        loop = asyncio.get_running_loop()

        async def join(near):
            _, far = await loop.create_connection(PipeEnd, *host_and_port(address), local_addr=(FAR, 0))
            near.join(far)

        def accept():
            near = PipeEnd()
            near.joining = asyncio.create_task(join(near))
            return near

        server = await loop.create_server(accept, "127.0.0.1", 0)
        self.stack.callback(server.close)
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def unauthenticated_client(self, address, token="wrong", host=FAR):
        """Open a connection that has sent its hello. The task completes when the connection closes."""
        options = {"ssl": new_context(None), "local_addr": (host, 0)}
        reader, writer = await asyncio.open_connection(*host_and_port(address), **options)
        self.stack.callback(writer.transport.abort)
        writer.write(hello_for(f"{CALLS} {token}"))
        assert await reader.readexactly(len(WELCOME)) == WELCOME

        async def stay():
            with suppress(OSError):
                while await reader.read(100):
                    writer.write(WELCOME)  # a ping

        return asyncio.create_task(stay())

    async def fail_over(self, address, tls=None, token=""):
        await self.client(tls, token).call(address, FAILOVER, b"", timeout_s=20)

    async def lines(self):
        return [(each.who, each.address, each.result) for each in await self.port.audit.lines()]


@pytest.fixture
async def leader(tmp_path):
    async with AsyncExitStack() as stack:
        await (leader := Leader(tmp_path, stack)).start()
        yield leader


async def test_the_audit_log_has_the_address_of_a_relayed_caller(leader):
    relayed = await leader.from_remote_host(await leader.standby("m2"))
    await leader.fail_over(relayed, token=leader.jane)
    await leader.fail_over(relayed, leader.machine("m3"))
    await leader.fail_over(await leader.from_remote_host(await leader.standby("m3")), token=leader.jane)
    assert await leader.lines() == [
        ("jane", FAR, "done"),
        ("machine m3", FAR, "done"),
        ("jane", "127.0.0.1", "done"),  # m3 is not trusted as a relay
    ]


async def test_a_relayed_caller_does_not_get_the_relays_role(leader):
    relayed = await leader.from_remote_host(await leader.standby("m2"))
    with pytest.raises(NotTrusted, match="accepts only TLS"):
        await leader.fail_over(relayed)
    with pytest.raises(NotAllowed, match="does not belong to this deployment"):
        await leader.fail_over(relayed, token=f"x{leader.jane}")
    write_policy(leader.tls.folder, Policy(removed=("m3",)))
    with pytest.raises(NotTrusted, match="m3 was removed"):
        await leader.fail_over(relayed, leader.machine("m3"))
    assert await leader.lines() == [
        ("", FAR, "refused"),
        ("", FAR, "refused"),
        ("machine m3", FAR, "refused"),
    ]


async def test_only_a_machine_relays_and_it_names_an_ip_address(leader):
    with pytest.raises(NotTrusted, match="only a machine"):
        await open_relay(leader.address, "127.0.0.9:1", TlsByToken(leader.jane), PipeEnd())
    with pytest.raises(InvalidRequest, match="not IP:PORT"):
        await open_relay(leader.address, "words:1", leader.machine("m2"), PipeEnd())


@pytest.mark.parametrize("is_relayed", [False, True])
async def test_members_get_in_and_stay_while_unauthenticated_clients_crowd_the_port(
    leader, monkeypatch, is_relayed
):
    monkeypatch.setattr(pending_connections, "PENDING_MAX", 3)
    monkeypatch.setattr(pending_connections, "PENDING_S_MAX", 600)
    monkeypatch.setattr(stream_server, "_AUTHENTICATED_MAX", 4)
    address = await leader.standby("m2") if is_relayed else leader.address
    await leader.port.metadata.change(lambda state: join_rules.add_token(state, "invited", time.time()))
    stay = [await leader.unauthenticated_client(address, token) for token in (leader.jane, "invited.hash")]
    stay.append(await leader.unauthenticated_client(address, host="127.0.0.8"))
    crowd = [await leader.unauthenticated_client(address) for _ in range(5)]
    await asyncio.wait_for(asyncio.gather(*crowd[:3]), 20)
    await leader.fail_over(address, leader.machine("m3"))
    await leader.fail_over(address, token=leader.jane)
    assert not any(each.done() for each in stay)
    assert ("", FAR, "refused") in await leader.lines()


async def test_an_unauthenticated_client_stays_only_a_short_time(leader, monkeypatch):
    monkeypatch.setattr(pending_connections, "PENDING_S_MAX", 0.2)
    async with asyncio.timeout(20):
        with suppress(ConnectionError, EOFError):  # on a busy machine, it times out before the welcome
            await (await leader.unauthenticated_client(leader.address))
    (line,) = await leader.port.audit.lines()
    assert line.address == FAR and "no certificate or valid token in time" in line.reason


async def test_a_grpc_client_is_an_unauthenticated_client_until_it_shows_a_token(leader, monkeypatch):
    monkeypatch.setattr(pending_connections, "PENDING_MAX", 1)
    files = grpc.ssl_channel_credentials(OURS.certificate.encode())
    options = [("grpc.ssl_target_name_override", "sixfold"), ("grpc.enable_http_proxy", 0)]
    options.append(("grpc.use_local_subchannel_pool", 1))
    known, unknown = [
        await leader.stack.enter_async_context(grpc.aio.secure_channel(leader.address, files, options))
        for _ in range(2)
    ]
    await known.unary_unary(FAILOVER)(b"", timeout=20, metadata=[("authorization", f"Bearer {leader.jane}")])
    await unknown.channel_ready()
    await leader.unauthenticated_client(leader.address, host="127.0.0.1")
    await asyncio.wait_for(unknown.wait_for_state_change(grpc.ChannelConnectivity.READY), 20)
    assert known.get_state() is grpc.ChannelConnectivity.READY
    assert [line.count for line in await leader.port.audit.lines() if line.what == "connect"] == [1]


@pytest.mark.parametrize("sizes", [[100_000], 10 * [50_000]], ids=["one large", "many small"])
async def test_only_an_authenticated_client_can_send_much_data(leader, sizes):
    async def send(token):
        leader.stack.push_async_callback((transport := SocketTransport(token=token)).close)
        for size in sizes:
            with suppress(NotAllowed):
                await transport.call(leader.address, FAILOVER, _failover_of(size), timeout_s=20)

    await send(leader.jane)
    assert len(leader.port.reached) == len(sizes)
    with pytest.raises(PeerUnavailable):
        await send(f"wrong.{ca_hash(OURS.certificate)}")


async def test_a_grpc_client_can_send_much_data_only_after_it_has_shown_a_token(leader):
    files = grpc.ssl_channel_credentials(OURS.certificate.encode())
    options = [("grpc.ssl_target_name_override", "sixfold"), ("grpc.enable_http_proxy", 0)]
    options.append(("grpc.use_local_subchannel_pool", 1))
    async with grpc.aio.secure_channel(leader.address, files, options) as channel:
        for size in (256 * 1024, 2_000_000):
            token = [("authorization", f"Bearer {leader.jane}")]
            await channel.unary_unary(FAILOVER)(_failover_of(size), timeout=20, metadata=token)
    # Any other call is refused unread, and the refusal may stop the client before it has sent much.
    await leader.port.metadata.change(join_rules.add_token, "a", time.time())
    async with grpc.aio.secure_channel(leader.address, files, options) as channel:
        with pytest.raises(grpc.aio.AioRpcError):
            await channel.unary_unary(JOIN)(_failover_of(2_000_000), timeout=20)
    assert pending_connections.TOO_MUCH_DATA in [each.reason for each in await leader.port.audit.lines()]


async def test_a_grpc_request_to_join_is_read_only_while_a_join_token_is_valid(leader):
    files = grpc.ssl_channel_credentials(OURS.certificate.encode())
    options = [("grpc.ssl_target_name_override", "sixfold"), ("grpc.enable_http_proxy", 0)]
    async with grpc.aio.secure_channel(leader.address, files, options) as channel:
        await channel.unary_unary(JOIN)(b"\n\x01a", timeout=20)
        await leader.port.metadata.change(join_rules.add_token, "a", time.time())
        await channel.unary_unary(JOIN)(b"\n\x01a", timeout=20)
    assert leader.port.reached == [b"", b"\n\x01a"]


def _failover_of(size):
    return pb.FailoverRequest(to="x" * size).SerializeToString()
