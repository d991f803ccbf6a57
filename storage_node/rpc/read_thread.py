"""Runs native/storage/read_thread.c in a thread for one stream, and carries messages between it and the event loop.

Neither waits for the other: the thread serves further requests while the event loop works on those that it has declined.
"""

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from queue import SimpleQueue
from typing import Final, NamedTuple

from native import core
from runtime.rpc.link import Link, OwnedSocket
from runtime.rpc.socket_stream import PEER_TIMEOUT_S, PING_S, SocketStream
from runtime.rpc.stream_format import HEAD, MESSAGE
from storage_node.layers import layer_file
from storage_node.rpc.read_stream import Declined
from volume.limits import KIB, MIB

_BATCH_MAX: Final = 64
"""As in native/storage/read_thread.c."""

_DECLINED_MAX: Final = 1024
"""While the event loop has this many requests, the thread takes no new ones. That applies backpressure to the client."""

_UNSENT_BYTES_MAX: Final = 1 * MIB

_RECORDS_BYTES_MAX: Final = 64 * KIB
"""A thread cannot apply a page's records. It sends up to this much of them, which costs less than declining the read."""

_STOP_S: Final = 1.0
"""A thread stops at once, unless it waits for its disk."""


class ServerSettings(NamedTuple):
    """What C needs to serve one stream."""

    link: Link
    table: object
    ping_s: float
    peer_timeout_s: float
    records_bytes_max: int = _RECORDS_BYTES_MAX
    gap_bytes: int = layer_file._GAP_BYTES
    read_bytes: int = layer_file._READ_BYTES


class Turn(NamedTuple):
    """What C does in one call."""

    packets: bytes
    """The replies of the event loop, which are sent first."""
    retried: tuple[bytes, ...]
    wake_fd: int
    """The call returns when this is readable. With -1, it waits only for the socket, which saves a system call."""
    takes_requests: bool


class NativeReadThread:
    """A `ReadThread` in C."""

    def __init__(self, table: object, stream: SocketStream) -> None:
        self._table = table
        self._stream = stream
        self._loop = asyncio.get_running_loop()
        self._declined = asyncio.Queue[Declined | Exception | None]()
        self._has_room = asyncio.Event()
        self._has_stopped = asyncio.Event()
        self._lock = threading.Lock()
        """For the attributes below."""
        self._wake_fd = -1
        self._retried = deque[bytes]()
        self._packets = bytearray()
        self._owed = 0
        """How many declined requests still await `retry` or `send`."""

    async def start(self, request: bytes) -> bool:
        """The thread starts before it gets the socket, because a stream cannot take its socket back."""
        handed, socket = SimpleQueue[OwnedSocket | None](), None
        self._retried.append(request)
        try:
            self._wake_fd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
            threading.Thread(target=self._work, args=(handed,), name="reads", daemon=True).start()
        except (OSError, RuntimeError):  # the process has no descriptor or thread left
            self._close_wake_fd()
            return False
        try:
            socket = await self._stream.hand_over(receive_s=PING_S, send_s=PEER_TIMEOUT_S)
        finally:
            handed.put(socket)
        return socket is not None

    async def receive(self) -> Declined | None:
        if isinstance(found := await self._declined.get(), Exception):
            raise found
        return found

    def retry(self, request: bytes) -> None:
        with self._lock:
            self._retried.append(request)
            self._settle()

    async def send(self, reply: bytes) -> None:
        while len(self._packets) > _UNSENT_BYTES_MAX and not self._has_stopped.is_set():
            self._has_room.clear()
            await self._has_room.wait()
        with self._lock:
            if self._wake_fd >= 0:
                self._packets += HEAD.pack(len(reply), MESSAGE) + reply
            self._settle()

    def _settle(self) -> None:
        self._owed -= 1
        if self._wake_fd >= 0:
            os.eventfd_write(self._wake_fd, 1)

    async def close(self) -> None:
        self._stream.cancel()
        with suppress(TimeoutError):
            async with asyncio.timeout(_STOP_S):
                await self._has_stopped.wait()

    def _on_declined(self, declined: list[tuple[bytes, bool]]) -> None:
        for each in declined:
            self._declined.put_nowait(Declined(*each))

    def _on_stopped(self, error: Exception | None) -> None:
        while not self._declined.empty():  # nobody would get their replies
            self._declined.get_nowait()
        self._declined.put_nowait(error)
        self._has_stopped.set()
        self._has_room.set()

    # In the thread

    def _work(self, handed: SimpleQueue[OwnedSocket | None]) -> None:
        failure = None
        try:
            if socket := handed.get():
                with closing(socket):
                    self._serve(socket.link)
        except Exception as error:
            failure = error
        self._close_wake_fd()
        self._tell_loop(self._on_stopped, failure)

    def _serve(self, link: Link) -> None:
        server = core.new_server(ServerSettings(link, self._table, PING_S, PEER_TIMEOUT_S))
        while (declined := core.serve_reads(server, self._next_turn())) is not None:
            if declined:
                with self._lock:
                    self._owed += len(declined)
                self._tell_loop(self._on_declined, declined)

    def _next_turn(self) -> Turn:
        with self._lock:
            packets, self._packets = bytes(self._packets), bytearray()
            retried = tuple(self._retried.popleft() for _ in range(min(len(self._retried), _BATCH_MAX)))
            if (
                not self._retried
            ):  # otherwise the descriptor stays readable, and the next turn follows at once
                with suppress(BlockingIOError):
                    os.eventfd_read(self._wake_fd)
            pending = self._owed + len(self._retried)
        if len(packets) > _UNSENT_BYTES_MAX:
            self._tell_loop(self._has_room.set)
        return Turn(packets, retried, self._wake_fd if pending else -1, pending < _DECLINED_MAX)

    def _tell_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _close_wake_fd(self) -> None:
        with self._lock:
            if self._wake_fd >= 0:
                os.close(self._wake_fd)
            self._wake_fd = -1
