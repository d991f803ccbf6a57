"""A client is disconnected even if its server's process cannot exit."""

import os
import socket
import subprocess

import pytest

from db_instance.engines.disconnecting import disconnecting
from runtime.system import linux


def test_the_connection_of_a_process_that_still_exists_is_closed():
    client, server = socket.socketpair()
    words, pipe = ["sh", "-c", "(echo; read _); true"], subprocess.PIPE
    with client, server, subprocess.Popen(words, stdin=pipe, stdout=server) as watchdog:
        with open(linux.pidfd_open(watchdog.pid), "rb", buffering=0) as process:
            try:
                os.close(linux.pidfd_getfd(process.fileno(), 0))
            except OSError:
                pytest.skip("needs the permission to trace a child")
        assert client.recv(1) == b"\n"
        with disconnecting(watchdog.pid):
            pass
        assert client.recv(1, socket.MSG_DONTWAIT) == b"" and watchdog.poll() is None
