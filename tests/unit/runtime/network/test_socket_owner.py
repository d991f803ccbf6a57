"""Only an open, connected socket has an owner, with sock_diag and with /proc alike."""

import os
import socket

import pytest

from runtime.network import socket_owner
from runtime.network.addresses import address_at
from runtime.network.socket_owner import owner_of, owner_of_server


@pytest.mark.parametrize("uses_proc", [False, True])
@pytest.mark.parametrize("host", ["127.0.0.1", "::ffff:127.0.0.1"])
def test_only_an_open_connection_has_an_owner(uses_proc, host, monkeypatch):
    if uses_proc:
        monkeypatch.setattr(socket_owner, "_has_sock_diag", lambda: False)
    with socket.create_server(("127.0.0.1", 0)) as server:
        called = address_at(*server.getsockname())
        with socket.create_connection((host, server.getsockname()[1])) as client:
            accepted, peer = server.accept()
            user_id = 4321 if os.geteuid() == 0 else os.geteuid()
            os.fchown(client.fileno(), user_id, -1)
            assert owner_of(address_at(*peer), called) == user_id
            assert owner_of(called, "127.0.0.1:1") is None, "it only listens"
        with accepted:
            assert owner_of(address_at(*peer), called) is None, "it is closed"


@pytest.mark.parametrize("uses_proc", [False, True])
def test_a_server_has_an_owner_before_and_after_it_accepts(uses_proc, monkeypatch):
    if uses_proc:
        monkeypatch.setattr(socket_owner, "_has_sock_diag", lambda: False)
    listens, accepts = (4321, 4322) if os.geteuid() == 0 else (os.geteuid(),) * 2
    with socket.create_server(("127.0.0.1", 0)) as server:
        os.fchown(server.fileno(), listens, -1)
        with socket.create_connection(server.getsockname()) as client:
            ends = address_at(*server.getsockname()), address_at(*client.getsockname())
            assert owner_of_server(*ends) == listens
            with server.accept()[0] as accepted:
                os.fchown(accepted.fileno(), accepts, -1)
                assert owner_of_server(*ends) == accepts
            assert owner_of_server(*ends) is None, "it is closed"
