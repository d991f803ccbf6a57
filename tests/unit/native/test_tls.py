"""C uses a TLS session that Python has established, with Python's `ssl` as the peer."""

import ctypes
import os
import select
import socket
import ssl
import struct
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from native import Capability, core, has
from proto.storage_pb2 import ReadPagesRequest
from runtime.fast_path import Channel, FileEnd
from runtime.rpc.link import OwnedSocket
from runtime.rpc.log_messages import encode_ack, encode_log
from runtime.tls.directory import CERTIFICATE_FILE, KEY_FILE, new_context
from runtime.tls.shared_session import SharedSession
from tests.harness.lent_sockets import EventLoop, Link, Wire, messages_in, packet
from tests.harness.tls_peers import World
from tests.unit.native.test_append import _frame, _in_c, _one_frame
from tests.unit.native.test_remote_reads import _answer, _OneFile, _read, _reply

pytestmark = pytest.mark.skipif(not has(Capability.LIBSSL), reason="no C extension, or no libssl")


class _Sessions:
    """Our session, and the peer's."""

    def __init__(self, folder, *, is_native=True):
        server, identity = new_context(None, is_server=True), World(folder, None).machine("m").folder
        server.load_cert_chain(identity / CERTIFICATE_FILE, identity / KEY_FILE)
        incoming, outgoing, self._incoming, self._outgoing = (ssl.MemoryBIO() for _ in range(4))
        tls, native = core.capture_tls_session(partial(new_context(None).wrap_bio, incoming, outgoing))
        assert native
        self.ours = SharedSession(tls, incoming, outgoing, native if is_native else None)
        self._peer = server.wrap_bio(self._incoming, self._outgoing, server_side=True)
        for each in (tls, self._peer) * 3:
            with suppress(ssl.SSLWantReadError):
                each.do_handshake()
            incoming.write(self._outgoing.read())
            self._incoming.write(outgoing.read())

    def from_peer(self, message):
        rest = packet(message)
        while rest:
            rest = rest[self._peer.write(rest) :]
        return self._outgoing.read()

    def to_peer(self, data):
        self._incoming.write(data)
        plain = b""
        with suppress(ssl.SSLWantReadError):
            while True:
                plain += self._peer.read()
        return messages_in(plain)


def _damaged(records):
    return records[:-1] + bytes([records[-1] ^ 1])


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def _ask(stack, sessions, counts):
    """Send reads of these numbers of pages. Return the mount, the node's socket, and its encrypted replies."""
    mount, (near, node), asked = _OneFile(stack), map(stack.enter_context, socket.socketpair()), []
    owned = OwnedSocket(near.fileno(), sessions.ours, b"", 600, 600)
    mount.add(stack.enter_context(mount.reads.serving("a", owned)))
    for unique, count in enumerate(counts):
        assert not mount.run(_read(unique, 100 * unique, count))
    while len(asked) < len(counts):
        asked += map(ReadPagesRequest.FromString, sessions.to_peer(node.recv(1 << 16)))
    return mount, node, [sessions.from_peer(_reply(each)) for each in asked]


@pytest.mark.parametrize("is_native", [True, False])
def test_a_busy_connection_keeps_the_order_of_its_requests(stack, tmp_path, is_native):
    counts, answered = [18, *[1] * 20], 0
    mount, node, replies = _ask(stack, _Sessions(tmp_path, is_native=is_native), counts)
    for at in range(0, len(data := b"".join(replies)), 97):
        node.sendall(data[at : at + 97])
    while answered < len(counts):
        report = mount.next_report()
        assert not report.returned
        answered += len(report.answered)
    assert mount.device.sent() == [_answer(at, 100 * at, count) for at, count in enumerate(counts)]


def test_a_read_is_answered_while_another_thread_holds_the_gil(stack, tmp_path):
    mount, node, (reply,) = _ask(stack, _Sessions(tmp_path), [2])
    with_gil = ctypes.PyDLL(None)
    device = ctypes.create_string_buffer(struct.pack("ihh", mount.device.far.fileno(), select.POLLIN, 0))
    assert with_gil.write(node.fileno(), reply, len(reply)) == len(reply)
    assert with_gil.poll(device, 1, 20_000) == 1
    assert mount.device.sent() == [_answer(0, 0, 2)]


@pytest.mark.parametrize("is_native", [True, False])
def test_a_damaged_record_fails_the_reads_of_its_connection(stack, tmp_path, is_native):
    mount, node, (first, second) = _ask(stack, _Sessions(tmp_path, is_native=is_native), [2, 2])
    node.sendall(_damaged(first) + second)
    assert len(mount.next_report().returned) == 2
    assert not mount.device.sent()


def test_a_run_accepts_a_split_record_and_closes_the_connection_at_a_damaged_one(stack, tmp_path):
    sessions, wire = _Sessions(tmp_path), Wire(stack, Link(), print)
    wire.channel = Channel(wire.near.fileno(), session=sessions.ours.native)
    frames = (_frame(prev=lsn - 1, first=lsn, last=lsn) for lsn in (2, 3))
    second, third = (sessions.from_peer(encode_log(1, 1, 0, [each])) for each in frames)
    for piece in second[:9], second[9:], _damaged(third):
        wire.feed(piece)
    stack.callback(os.close, log := os.memfd_create("log"))
    _in_c(_one_frame(), EventLoop(stack, [wire]), [wire], FileEnd(log, 0))
    assert sessions.to_peer(b"".join(wire.sent())) == [encode_ack(0, 1), encode_ack(0, 2)]
    assert wire.far.recv(1) == b""


def test_an_ambiguous_session_is_left_to_python():
    wrap = partial(new_context(None).wrap_bio, ssl.MemoryBIO(), ssl.MemoryBIO())
    assert core.capture_tls_session(lambda: (wrap(), wrap())[0])[1] is None
    assert core.capture_tls_session(object)[1] is None
