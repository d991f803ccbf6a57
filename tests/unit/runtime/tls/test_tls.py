"""Which clients a TLS port admits, which errors the others get, and what a handler learns about its caller."""

import os
import resource
import time
from contextlib import AsyncExitStack

import grpc
import pytest

from runtime.rpc.socket_transport import SocketTransport
from runtime.tls import directory as tls_directory
from runtime.tls.certificates import LIFETIME_S, make_key, make_request, renew, sign
from runtime.tls.directory import Policy, Tls, ca_hash, write_policy
from tests.harness.tls_peers import OURS, THEIRS, WHO, World
from tests.harness.waiting import wait_until_async
from volume.errors import InvalidRequest, NotTrusted, PeerUnavailable

TOKEN = f"secret.{ca_hash(OURS.certificate)}"


@pytest.fixture
async def world(tmp_path):
    async with AsyncExitStack() as stack:
        yield World(tmp_path, stack)


async def test_a_handler_learns_its_caller(world):
    address, me = await world.serve(world.machine("m1"), admits_unauthenticated=True), os.getuid()
    assert await world.ask(address, world.machine("m2")) == f"m2||True|{me}"
    assert await world.ask(address, token=f" {TOKEN}\n") == f"|{TOKEN}|True|{me}"
    assert await world.ask(await world.serve(None), token="secret.") == f"|secret.|False|{me}"


async def test_messages_of_every_size_arrive(world):
    stream = world.client(world.machine("m2")).open_stream(await world.serve(world.machine("m1")), "echo")
    messages = [os.urandom(size) for size in (0, 1, 16_379, 16_384, 65_531, 65_532, 3_000_000, 7)]
    for message in messages:
        await stream.send(message)
    assert [await stream.receive() for _ in messages] == messages
    stream.cancel()


@pytest.mark.parametrize(
    ("options", "told", "noted"),
    [
        ({"signer": THEIRS}, "our certificate is not from its deployment", "not from this deployment"),
        ({"age_s": LIFETIME_S + 60}, "our certificate has expired", "has expired"),
        ({"is_engine": True}, "unsupported certificate", "not that of a machine"),
        ({"name": "gone"}, "gone was removed", "gone was removed"),
        (None, "accepts only TLS", "accepts only TLS"),
    ],
)
@pytest.mark.parametrize("admits_unauthenticated", [False, True])
async def test_a_refused_client_gets_the_reason(world, options, told, noted, admits_unauthenticated):
    server = world.machine("m1", policy=Policy(removed=("gone",)))
    address = await world.serve(server, admits_unauthenticated=admits_unauthenticated)
    with pytest.raises(NotTrusted, match=told):
        await world.ask(address, options and world.machine(**{"name": "m2", **options}))
    await wait_until_async(lambda: world.refusals)
    ((host, reason),) = world.refusals
    assert host == "127.0.0.1" and noted in reason


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"name": "m1", "signer": THEIRS}, "not from this deployment"),
        ({"name": "m1", "age_s": LIFETIME_S + 60}, "has expired"),
        ({"name": "sixfold", "is_engine": True}, "not that of a machine"),
        ({"name": "gone"}, "gone was removed"),
    ],
)
async def test_a_client_checks_the_server(world, options, told):
    address = await world.serve(world.machine(**options))
    with pytest.raises(NotTrusted, match=told):
        await world.ask(address, world.machine("m2", policy=Policy(removed=("gone",))))


async def test_a_certificate_that_a_wrong_clock_has_dated_a_month_ahead_is_accepted(world):
    address = await world.serve(world.machine("m1"))
    await world.ask(address, world.machine("m2", age_s=-31 * 86400))
    assert not world.refusals


def test_a_certificate_that_is_not_valid_yet_is_renewed_once():
    now = time.time()
    future = sign(OURS, make_request(make_key()), "m1", [], now + 3 * LIFETIME_S)
    successor = renew(OURS, future, "m1", now)
    assert successor and not renew(OURS, successor, "m1", now)


async def test_a_token_opens_only_the_control_port_of_its_own_cluster(world):
    with pytest.raises(NotTrusted, match="demands a certificate"):
        await world.ask(await world.serve(world.machine("m1")), token=TOKEN)
    address = await world.serve(world.machine("m1"), admits_unauthenticated=True)
    with pytest.raises(NotTrusted, match="another deployment than the token"):
        await world.ask(address, token=f"secret.{ca_hash(THEIRS.certificate)}")
    with pytest.raises(NotTrusted, match="not from this deployment"):  # it only names our CA
        await world.ask(
            await world.serve(world.machine("m3", THEIRS), admits_unauthenticated=True), token=TOKEN
        )
    with pytest.raises(InvalidRequest, match="one word"):
        SocketTransport(token="two words")


async def test_a_mixed_cluster_speaks_tls_where_it_can(world):
    mixed = Policy(accepts_plain=True)
    new, old = await world.serve(world.machine("m1", policy=mixed)), await world.serve(None)
    assert "|True|" in await world.ask(new, world.machine("m2", policy=mixed))
    assert "|False|" in await world.ask(new)
    assert "|False|" in await world.ask(old, world.machine("m2", policy=mixed))
    with pytest.raises(PeerUnavailable, match="does not speak TLS"):
        await world.ask(old, world.machine("m3"))


@pytest.mark.parametrize("name", ["m2", None])
async def test_open_streams_end_when_the_policy_refuses_them(world, monkeypatch, name):
    monkeypatch.setattr(tls_directory, "RELOAD_S", 0.02)
    server = world.machine("m1", policy=Policy(accepts_plain=True))
    address = await world.serve(server)
    ends, stays = (world.client(it and world.machine(it)).open_stream(address, "echo") for it in (name, "m3"))
    await ends.send(b"a")
    assert await ends.receive() == b"a"
    write_policy(server.folder, Policy(removed=("m2",)))
    with pytest.raises(PeerUnavailable):
        await ends.receive()
    await stays.send(b"b")
    assert await stays.receive() == b"b"
    stays.cancel()


async def test_new_files_count_without_a_restart_and_corrupt_ones_do_not(world):
    address, client = await world.serve(world.machine("m1", age_s=LIFETIME_S + 60)), world.machine("m2")
    world.machine("m1")
    assert await world.ask(address, client)
    (world.folder / "m1/machine.crt").write_text("damaged")
    assert await world.ask(address, client)
    with pytest.raises(InvalidRequest, match="read the certificates in"):
        Tls.load(world.folder / "m1")


async def test_removed_machines_stay_refused_when_the_policy_cannot_be_read(world):
    tls = world.machine("m1", policy=Policy())
    write_policy(tls.folder, Policy(removed=("gone",)))
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        tls.refresh()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    tls.refresh()
    assert tls.policy.refusal("gone")
    (tls.folder / "policy.json").unlink()
    tls.refresh()
    assert tls.policy.refusal("gone")


async def test_grpc_clients_show_a_certificate_or_a_token(world):
    server = world.machine("m1", policy=Policy(removed=("gone",)))
    address = await world.serve(server, admits_unauthenticated=True)

    async def ask(name, metadata=()):
        files = []
        if name:
            folder = world.machine(name).folder
            files = [(folder / each).read_bytes() for each in ("machine.key", "machine.crt")]
        credentials = grpc.ssl_channel_credentials(OURS.certificate.encode(), *files)
        options = [("grpc.ssl_target_name_override", "sixfold"), ("grpc.enable_http_proxy", 0)]
        async with grpc.aio.secure_channel(address, credentials, options) as channel:
            return (await channel.unary_unary(WHO)(b"", timeout=20, metadata=metadata)).decode()

    assert await ask("m2") == f"m2||True|{os.getuid()}"
    assert await ask(None, [("authorization", "Bearer abc")]) == f"|abc|True|{os.getuid()}"
    with pytest.raises(grpc.aio.AioRpcError, match="gone was removed"):
        await ask("gone")
    async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        with pytest.raises(grpc.aio.AioRpcError, match="UNAVAILABLE"):
            await channel.unary_unary(WHO)(b"", timeout=20)


async def test_a_dropped_ca_loses_its_open_and_new_connections(world, monkeypatch):
    monkeypatch.setattr(tls_directory, "RELOAD_S", 0.02)
    monkeypatch.setattr(tls_directory, "_DISCONNECT_S", 0.02)
    server, old, new = world.machine("m1"), world.machine("m2", THEIRS), world.machine("m3")
    tls_directory.write_atomically(server.folder / "authority.crt", OURS.certificate + THEIRS.certificate)
    address = await world.serve(server)
    ends, stays = (world.client(each).open_stream(address, "echo") for each in (old, new))
    await ends.send(b"a")
    assert await ends.receive() == b"a"
    tls_directory.write_atomically(server.folder / "authority.crt", OURS.certificate)
    with pytest.raises(PeerUnavailable):
        await ends.receive()
    with pytest.raises(NotTrusted):
        await world.ask(address, old)
    await stays.send(b"b")
    assert await stays.receive() == b"b"
    stays.cancel()


async def test_a_crash_between_the_new_key_and_its_certificate_is_harmless(world):
    folder, other = world.machine("m1").folder, world.machine("m2").folder
    key, certificate = ((other / each).read_text() for each in ("machine.key", "machine.crt"))
    (folder / "machine.new").write_text(key + certificate)
    (folder / "machine.key").write_text(key)
    address = await world.serve(world.machine("m3"))
    assert (await world.ask(address, tls_directory.Tls.load(folder))).startswith("m2|")
    tls_directory.complete_replacement(folder)
    assert (folder / "machine.crt").read_text() == certificate and not (folder / "machine.new").exists()
