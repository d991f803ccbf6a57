"""When a reader's WAL is held back, and what the receiving process then sees."""

import asyncio
import os
import select
import socket
import subprocess
import sys
from contextlib import closing, suppress

import pytest

from db_instance.engines.postgres.replication.batching import BATCH_S, WalBatching, batch_under_load
from db_instance.engines.postgres.replication.wal_receiver import WalReceiver
from runtime.clock import RealClock
from volume.limits import KIB

RECEIVER = """
import signal, socket, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
other = socket.socketpair()
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
connection.send(b"!")
signal.sigwait([signal.SIGUSR1])
print("woken", flush=True)
sys.stdin.read()
"""


class Connection:
    """A process with a TCP connection, the sender at its other end, and the instance's handle."""

    def __init__(self, process, sender):
        self.process, self.sender = process, sender
        self.receiver = WalReceiver(process.pid)
        self.socket = self.receiver._socket

    @property
    def is_held(self):
        return self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) > 1

    def is_readable(self, within_s=0):
        return bool(select.select([self.socket], [], [], within_s)[0])

    def send(self, data=b"x"):
        before = self.receiver.segments()
        self.sender.sendall(data)
        while self.receiver.segments() == before:
            os.sched_yield()


@pytest.fixture
def connection():
    with socket.create_server(("127.0.0.1", 0)) as server:
        command = [sys.executable, "-Sc", RECEIVER, str(server.getsockname()[1])]
        with (
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
            server.accept()[0] as sender,
        ):
            try:
                sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sender.recv(1)
                with closing((made := Connection(process, sender)).receiver):
                    yield made
            except PermissionError:
                pytest.skip("this process may not trace its children")
            finally:
                process.kill()


def test_held_wal_is_delivered_when_the_hold_ends(connection):
    with connection.receiver.holding():
        connection.send()
        assert not connection.is_readable()
    assert connection.is_readable()


@pytest.mark.parametrize("event", ["bulk", "close"])
def test_bulk_wal_and_a_closed_connection_are_not_held(connection, event):
    with connection.receiver.holding():
        connection.send(bytes(16 * KIB)) if event == "bulk" else connection.sender.close()
        assert connection.is_readable(within_s=20)


class Workload(RealClock):
    """A workload in virtual time, whose clients commit at a fixed interval.

    `waiting` clients wait for the reader after a commit.
    """

    def __init__(self, connection, interval_ms, waiting=None):
        self.held_s = self.total_s = 0.0
        self._connection, self._interval_ms, self._waiting = connection, interval_ms, waiting
        self._now_ms = self._undelivered = 0

    async def sleep(self, seconds):
        if self.total_s > 5:
            raise TimeoutError
        is_held = self._connection.is_held
        with suppress(BlockingIOError):
            self._connection.socket.recv(KIB, socket.MSG_DONTWAIT)
        if not is_held or round(self.held_s / BATCH_S, 3).is_integer():
            self._undelivered = 0
        self.total_s += seconds
        self.held_s += seconds * is_held
        assert not is_held or seconds <= BATCH_S
        for _ in range(round(seconds * 1000)):
            self._now_ms += 1
            if self._now_ms % self._interval_ms == 0 and not (is_held and self._undelivered == self._waiting):
                self._connection.send()
                self._connection.socket.recv(1, socket.MSG_DONTWAIT)
                self._undelivered += 1
        if not is_held:
            self._connection.send()  # it stays unread, so that waiting for WAL takes no real time

    async def held_share(self):
        self._connection.send()
        with suppress(TimeoutError):
            await batch_under_load(self._connection.receiver, self)
        assert not self._connection.is_held
        return self.held_s / self.total_s


async def test_steady_load_is_batched_and_the_receiver_is_woken(connection):
    assert await Workload(connection, interval_ms=1).held_share() > 0.99
    assert connection.process.stdout.readline() == b"woken\n"


async def test_lone_commits_are_never_held(connection):
    assert await Workload(connection, interval_ms=10).held_share() == 0


@pytest.mark.parametrize("clients", [1, 4])
async def test_clients_that_wait_for_the_reader_are_seldom_held(connection, clients):
    assert await Workload(connection, interval_ms=1, waiting=clients).held_share() < 0.12


async def test_the_writer_sees_the_receivers_exit(connection):
    connection.socket.close()
    with closing(WalBatching(os.getpid(), RealClock())) as batching:
        files = len(os.listdir("/proc/self/fd"))
        batching.follow(connection.process.pid)
        await asyncio.sleep(0)
        assert len(os.listdir("/proc/self/fd")) > files
        connection.process.kill()
        connection.sender.setblocking(False)
        assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(connection.sender, 1), 20) == b""
