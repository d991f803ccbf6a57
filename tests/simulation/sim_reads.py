"""Runs remote_twin.py on simulated streams. This is the simulation's counterpart of db_instance/mount/native_reads.py."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf

from runtime.rpc.transport import Stream
from tests.simulation.process import Process
from tests.simulation.remote_twin import RemoteTwin, TwinConnection
from volume.errors import VolumeError


class SimReads(RemoteTwin):
    """The `ReadThreads` of a simulated mount. A reply is served outside the event loop, so it does not end a run."""

    def __init__(self, process: Process, answer: Callable[[bytes], object], book: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        super().__init__(answer, self._loop.time, self._book_at)
        self._process = process
        self._book = book
        self._timer: asyncio.TimerHandle | None = None

    def _book_at(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if due_s == inf else self._loop.call_at(due_s, self._process.call_soon, self._book)

    @asynccontextmanager
    async def connection(self, node: str, stream: Stream) -> AsyncIterator[TwinConnection]:
        connection = TwinConnection(
            node, lambda message: stream.send_nowait(message) if stream.has_room else stream.cancel()
        )
        thread = self._process.spawn(partial(self._serve, connection, stream), outside=True)
        try:
            yield connection
        finally:
            thread.cancel()
            self.on_closed(connection)

    async def _serve(self, connection: TwinConnection, stream: Stream) -> None:
        with suppress(VolumeError):
            while (message := await stream.receive()) is not None:
                self.on_reply(connection, message)
        self.on_closed(connection)
