"""A port on loopback refuses other local users, also if its process has entered a user namespace."""

import os
import socket
import subprocess
import sys

import pytest

from runtime.network.addresses import address_at
from runtime.rpc.callers import Caller
from runtime.rpc.local_users import OwnersOnly, owners_of
from runtime.rpc.socket_transport import SocketTransport
from volume.errors import DeadlineExceeded, WrongDeployment

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act as other users")


@needs_root
@pytest.mark.parametrize(("user_id", "is_admitted"), [(0, True), (64001, True), (64002, False)])
def test_only_owners_are_admitted(tmp_path, user_id, is_admitted):
    (tmp_path / "s1").mkdir()
    os.chown(tmp_path, 64001, -1)
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
    ):
        os.fchown(client.fileno(), user_id, -1)
        who = Caller(address_at(*client.getsockname()), called=address_at(*server.getsockname()))
        assert (not OwnersOnly(who.called, tmp_path / "s1").refusal(who)) == is_admitted


@needs_root
@pytest.mark.parametrize(
    ("user_id", "knows_owners", "is_trusted"),
    [(0, True, True), (64001, True, True), (64002, True, False), (64002, False, True)],
)
async def test_a_client_sends_nothing_to_another_users_server(tmp_path, user_id, knows_owners, is_trusted):
    os.chown(tmp_path, 64001, -1)
    transport = SocketTransport(owners=owners_of(tmp_path) if knows_owners else None)
    with socket.create_server(("127.0.0.1", 0)) as server:
        os.fchown(server.fileno(), user_id, -1)
        with pytest.raises(DeadlineExceeded if is_trusted else WrongDeployment):  # the server never answers
            await transport.call(address_at(*server.getsockname()), "call", b"secret", timeout_s=0.5)
        await transport.close()
        with server.accept()[0] as accepted:
            assert bool(accepted.recv(1)) == is_trusted


def test_an_unknown_user_needs_a_certificate_only_on_loopback(tmp_path):
    assert OwnersOnly("127.0.0.1:1", tmp_path).refusal(Caller("10.0.0.1:2"))
    assert not OwnersOnly("127.0.0.1:1", tmp_path).refusal(Caller("10.0.0.1:2", "m1"))
    assert not OwnersOnly("0.0.0.0:1", tmp_path).refusal(Caller("10.0.0.1:2"))


_IN_NAMESPACE = """
import os, socket
from runtime.system import linux; from runtime.network import socket_owner

server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
os.fchown(client.fileno(), 64002, -1)
socket_owner.keep_user_namespace()
try:
    linux.map_own_user()
except OSError:
    raise SystemExit
if socket_owner._has_sock_diag():
    print(socket_owner.owner_of(*("%s:%d" % each.getsockname() for each in (client, server))))
"""


@needs_root
def test_a_user_namespace_does_not_hide_the_caller():
    if not (printed := subprocess.check_output([sys.executable, "-c", _IN_NAMESPACE])):
        pytest.skip("needs user namespaces and sock_diag")
    assert printed == b"64002\n"
