"""Relays the bytes between libpq and its server, so that libpq reads them in small chunks.

On its own socket, libpq reads a long row of up to 1 GB in one call, which blocks the event loop. After the
login, libpq's file descriptor is therefore redirected to one end of a socket pair. TLS passes through
unchanged.
"""

import asyncio
import os
import socket
from contextlib import suppress
from typing import Final

_PORTION_BYTES: Final = 32 * 1024
"""Fits into the buffer of an empty socket pair."""


class LibpqRelay:
    """The relay between one libpq connection and its server socket."""

    def __init__(self, file: int) -> None:
        self._server = socket.socket(fileno=os.dup(file))
        self._ours, self._theirs = socket.socketpair()
        for each in (self._server, self._ours, self._theirs):
            each.setblocking(False)
        os.dup2(self._theirs.fileno(), file, inheritable=False)

    async def send(self) -> None:
        """Forward what libpq has written."""
        while data := _waiting(self._ours, _PORTION_BYTES):
            await asyncio.get_running_loop().sock_sendall(self._server, data)

    async def receive(self) -> int:
        """Wait until libpq has something to read. Returns how many bytes were added. Raises OSError."""
        if _waiting(self._theirs, 1, socket.MSG_PEEK):
            return 0
        data = await asyncio.get_running_loop().sock_recv(self._server, _PORTION_BYTES)
        if not data:
            raise ConnectionResetError("the server has closed the connection")
        self._ours.sendall(data)
        return len(data)

    def close(self) -> None:
        """Forward libpq's Terminate message and close the sockets.

        Call this after libpq has closed its end.
        """
        with suppress(OSError):
            self._server.send(_waiting(self._ours, _PORTION_BYTES))
        for each in (self._server, self._ours, self._theirs):
            each.close()


def _waiting(end: socket.socket, size: int, flags: int = 0) -> bytes:
    try:
        return end.recv(size, flags)
    except BlockingIOError:
        return b""
