"""Performs the reads of remote_reads.py with native/instance/remote_reads.c: two threads for each connection to a storage node."""

import mmap
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from typing import NamedTuple

from db_instance.fast_path.remote_reads import REPORT_S, Report
from native import core
from runtime.rpc.link import OwnedSocket
from runtime.rpc.socket_stream import PEER_TIMEOUT_S, SocketStream
from runtime.rpc.transport import Stream
from runtime.system.memory import scan_buffers
from volume.errors import PeerUnavailable


class ReadSettings(NamedTuple):
    """What C needs to answer reads."""

    device: int
    report_s: float
    take_buffer: Callable[[int], memoryview | None]


def _take_buffer(size: int) -> memoryview | None:
    """Return memory for a large read, if there is any. It is aligned, so the local cache can write it with O_DIRECT."""
    with suppress(OSError):
        return scan_buffers.take(size) or memoryview(
            mmap.mmap(-1, size, mmap.MAP_PRIVATE | mmap.MAP_POPULATE)
        )
    return None


def _start(body: Callable[[object], None], connection: object, name: str) -> threading.Thread:
    thread = threading.Thread(target=body, args=[connection], name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise PeerUnavailable(f"{name}: {error}") from error
    return thread


class NativeReads:
    """The `ReadThreads` of a real mount. The descriptor `timer` is readable while a report is due."""

    def __init__(self, device: int) -> None:
        self.capsule, self.timer = core.new_remote_reads(ReadSettings(device, REPORT_S, _take_buffer))

    @asynccontextmanager
    async def connection(self, node: str, stream: Stream, wants_dense: bool) -> AsyncIterator[object]:
        if not isinstance(stream, SocketStream) or not (
            socket := await stream.hand_over(PEER_TIMEOUT_S, PEER_TIMEOUT_S)
        ):
            raise PeerUnavailable(f"read from {node}: no connection that a thread can use")
        with self.serving(node, socket, wants_dense) as connection:
            yield connection

    @contextmanager
    def serving(self, node: str, socket: OwnedSocket, wants_dense: bool = False) -> Iterator[object]:
        """Serve this socket in threads, and close it afterwards. Raises PeerUnavailable."""
        with closing(socket):
            connection = core.new_read_connection(self.capsule, node, socket.link, wants_dense)
            threads = []
            try:
                threads.append(_start(core.serve_read_connection, connection, f"reads from {node}"))
                threads.append(_start(core.send_read_requests, connection, f"requests to {node}"))
                yield connection
            finally:
                socket.shut_down()
                for thread in threads:
                    thread.join()  # it waits only for this socket

    def request_report(self) -> None:
        core.request_report(self.capsule)

    def collect(self, *, cancel: bool) -> Report:
        return Report(**core.collect_reads(self.capsule, cancel))

    def close(self) -> None:
        """Close the timer. A mount is in reference cycles, and Python collects those rarely."""
        core.close_report_timer(self.capsule)
