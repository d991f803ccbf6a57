"""Runs the C of tables and of their reads from storage on a simulated FUSE device and simulated streams."""

import asyncio
import errno
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf

from db_instance.fast_path.native_reads import NativeReads
from db_instance.fast_path.native_tables import TableCalls
from db_instance.fast_path.remote_reads import Report
from native import core
from runtime.rpc.link import Link
from runtime.rpc.transport import Stream
from tests.harness.lent_sockets import messages_in, packet
from tests.simulation.sim_io import LOOP, BlockingCall, SimIo
from volume.errors import VolumeError


class SimDevice:
    """A FUSE device with at most one waiting request."""

    def __init__(self, io: SimIo, on_answer: Callable[[bytes], object]) -> None:
        self.fd = io.open(self)
        self.request = b""
        self.write = on_answer

    @property
    def is_readable(self) -> bool:
        return bool(self.request)

    def read(self, size: int) -> bytes:
        request, self.request = self.request, b""
        if not request:
            raise OSError(errno.EAGAIN, "no request waits")
        return request


def serve_table(io: SimIo, calls: TableCalls, request: bytes) -> bool:
    """Serve one request in a run of the fast path of tables. Return False if the general path must serve it."""
    return not io.call(core.run_tables, LOOP._replace(idle_ms=0), calls, bytearray(request), len(request))


class SimReads(NativeReads):
    """The `ReadThreads` of a simulated mount. A reply is served outside the event loop, so it does not end a run."""

    def __init__(self, io: SimIo, device: SimDevice, book: Callable[[], None]) -> None:
        super().__init__(device.fd)
        self.close()  # the real timer, whose descriptor becomes -1
        io.files[-1] = self
        self._io = io
        self._book = book
        self._timer: asyncio.TimerHandle | None = None

    def expire_at(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        process, loop = self._io.process, asyncio.get_running_loop()
        self._timer = (
            None
            if due_s == inf
            else loop.call_at(due_s, process.call_soon, self._book, context=process.outside)
        )

    def request_report(self) -> None:
        self._io.call(super().request_report)

    def collect(self, *, cancel: bool) -> Report:
        return self._io.call(partial(super().collect, cancel=cancel))

    @asynccontextmanager
    async def connection(self, node: str, stream: Stream, wants_dense: bool) -> AsyncIterator[object]:
        thread = _Thread(self._io, self.capsule, node, stream, wants_dense)
        task = self._io.process.spawn(thread.serve, outside=True)
        try:
            yield thread.connection
        finally:
            task.cancel()
            thread.close()


class _Thread:
    """The thread of a connection, and its blocking socket."""

    def __init__(self, io: SimIo, reads: object, node: str, stream: Stream, wants_dense: bool) -> None:
        self.connection = core.new_read_connection(reads, node, Link(io.open(self)), wants_dense)
        self.shut_down = stream.cancel
        self._call = BlockingCall(io, partial(core.serve_read_connection, self.connection))
        self._stream = stream
        self._received = b""
        self._is_closed = False

    async def serve(self) -> None:
        with suppress(VolumeError):
            while (message := await self._stream.receive()) is not None:
                self._received += packet(message)
                self._call.resume()
        self.close()

    def close(self) -> None:
        self._is_closed = True
        self._call.resume()

    def read(self, size: int) -> bytes:
        while not (self._received or self._is_closed):
            self._call.suspend()
        data, self._received = self._received[:size], self._received[size:]
        return data

    def write(self, data: bytes) -> None:
        for message in messages_in(data):
            if not self._stream.has_room:
                raise OSError(errno.EAGAIN, "the socket is full")
            self._stream.send_nowait(message)
