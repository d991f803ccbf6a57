"""An established TLS session for C, with Python's `ssl` as its peer."""

import _ssl
import ctypes
import ssl
from contextlib import suppress
from functools import partial

import pytest

from native import Capability, core, has
from runtime.tls.directory import CERTIFICATE_FILE, KEY_FILE, new_context
from runtime.tls.shared_session import SharedSession
from tests.harness.lent_sockets import messages_in, packet
from tests.harness.tls_peers import World

needs_libssl = pytest.mark.skipif(not has(Capability.LIBSSL), reason="no C extension, or no libssl")


class TlsSessions:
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


def leave_openssl_error():
    """Leave an error in this thread's queue, as another library in the process may."""
    library = ctypes.CDLL(getattr(_ssl, "__file__", None))
    library.BIO_new_file(b"", b"r")
    assert library.ERR_peek_error()


def with_wrong_tag(records):
    return records[:-1] + bytes([records[-1] ^ 1])
