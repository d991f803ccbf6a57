"""One large write on a TLS connection, which a worker thread encrypts and sends.

The worker has the session and the socket's sending side to itself, so no lock is needed. It never waits for the peer: the
event loop sends what the socket does not accept at once.
"""

import asyncio
import os
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from runtime.system.worker_threads import Workers

_PIECE_BYTES: Final = 256 * 1024
"""The worker needs the GIL once for each piece, and OpenSSL keeps a buffer of this size for each connection."""

_RECEIVED_BYTES_MAX: Final = 64 * 1024


@dataclass(slots=True)
class WorkerWrite:
    """A write in progress, and the bytes that wait for the session meanwhile."""

    task: asyncio.Task[None]
    received: bytearray = field(default_factory=bytearray)
    later_writes: list[bytes] = field(default_factory=list)

    @property
    def is_full(self) -> bool:
        """True if the socket must not be read any further."""
        return len(self.received) > _RECEIVED_BYTES_MAX


async def encrypt_and_send(
    workers: Workers,
    tls: ssl.SSLObject,
    outgoing: ssl.MemoryBIO,
    socket: asyncio.Transport,
    parts: Sequence[bytes],
) -> list[bytes]:
    """Return the encrypted bytes that the caller must still write to the socket. Raises SSLError."""
    fd = None
    if not socket.get_write_buffer_size():  # otherwise the worker would overtake those bytes
        with suppress(OSError):
            # The event loop may close its own descriptor meanwhile, and another file may get that number.
            fd = os.dup(socket.get_extra_info("socket").fileno())
    return await workers.run(partial(_work, tls, outgoing, fd, parts))


def _work(tls: ssl.SSLObject, outgoing: ssl.MemoryBIO, fd: int | None, parts: Sequence[bytes]) -> list[bytes]:
    try:
        pieces = []
        for whole in parts:
            part = memoryview(whole)
            while part:
                part = part[tls.write(part[:_PIECE_BYTES]) :]
                pieces.append(outgoing.read())
        return pieces if fd is None else _send(fd, pieces)
    finally:
        if fd is not None:
            os.close(fd)


def _send(fd: int, pieces: list[bytes]) -> list[bytes]:
    """Return what the non-blocking socket has not accepted."""
    try:
        sent = os.writev(fd, pieces)
    except OSError:
        return pieces  # if the connection has failed, the event loop's write reports that
    for at, piece in enumerate(pieces):
        if sent < len(piece):
            return [piece[sent:], *pieces[at + 1 :]]
        sent -= len(piece)
    return []
