"""An established TLS session that threads use without the event loop."""

import ssl
import threading
from collections.abc import Callable
from typing import Final, cast

_PIECE_BYTES: Final = 96 * 1024
"""Larger data is encrypted in pieces. Otherwise OpenSSL's buffer would be cleared and copied repeatedly as it grows."""


class SharedSession:
    """A TLS session with which one thread may decrypt while another one encrypts. Its methods raise SSLError."""

    def __init__(
        self, tls: ssl.SSLObject, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, native: object
    ) -> None:
        self.native: Final = native
        """`TlsLayer.native_session`. It has a lock of its own, so use either it or the methods."""
        self._read = cast(Callable[[int, memoryview], int], tls.read)
        self._write = tls.write
        self._incoming, self._outgoing = incoming, outgoing
        self._lock = threading.Lock()

    def decrypt(self, data: memoryview, into: memoryview) -> int:
        """Return the size of the plaintext, or -1 if the peer has closed the session.

        `into` must have room for the data and for one more record, which may have begun earlier. The two may overlap.
        """
        filled, incoming = 0, self._incoming
        with self._lock:
            incoming.write(data)
            try:
                while incoming.pending:
                    if not (size := self._read(len(into) - filled, into[filled:] if filled else into)):
                        return filled or -1
                    filled += size
            except ssl.SSLWantReadError:
                pass
        return filled

    def encrypt(self, data: memoryview) -> bytes:
        with self._lock:
            at = self._write(data if len(data) <= _PIECE_BYTES else data[:_PIECE_BYTES])
            if at == len(data):
                return self._outgoing.read()
            pieces = [self._outgoing.read()]
            while at < len(data):
                at += self._write(data[at : at + _PIECE_BYTES])
                pieces.append(self._outgoing.read())
        return b"".join(pieces)
