"""The socket of a stream, after SocketStream.hand_over has given it to a thread. native/sockets/link.c uses it.

The new owner sends the pings, and notices a silent peer. The event loop keeps its transport open without reading it, so
whatever aborts that transport, such as a revoked certificate, also shuts the thread's socket down.
"""

import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from runtime.tls.shared_session import SharedSession

_TIMEVAL: Final = struct.Struct("ll")


class Link(NamedTuple):
    """A blocking socket, as C takes it. The functions are those of a SharedSession, or None without TLS."""

    fd: int
    decrypt: Callable[[memoryview, memoryview], int] | None = None
    encrypt: Callable[[memoryview], bytes] | None = None
    unread: bytes = b""
    """The packets that the stream had received, but not delivered. The last one may be incomplete."""
    session: object = None
    """`TlsLayer.native_session`, which C prefers to the functions."""


class OwnedSocket:
    """A duplicate of a stream's socket. Any thread may call its methods. The constructor raises OSError."""

    def __init__(
        self, fd: int, tls: SharedSession | None, unread: bytes, receive_s: float, send_s: float
    ) -> None:
        self._socket = socket.socket(fileno=socket.dup(fd))
        self._lock = threading.Lock()
        for option, seconds in (socket.SO_RCVTIMEO, receive_s), (socket.SO_SNDTIMEO, send_s):
            self._socket.setsockopt(
                socket.SOL_SOCKET, option, _TIMEVAL.pack(*divmod(round(seconds * 1e6), 10**6))
            )
        self._socket.setblocking(True)
        fd = self._socket.fileno()
        self.link: Final = (
            Link(fd, tls.decrypt, tls.encrypt, unread, tls.native) if tls else Link(fd, unread=unread)
        )

    def shut_down(self) -> None:
        """Close the connection, which wakes a thread that waits for it. The descriptor stays valid."""
        with self._lock, suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the descriptor. Call this only when no thread uses the link any more."""
        with self._lock:
            self._socket.close()
