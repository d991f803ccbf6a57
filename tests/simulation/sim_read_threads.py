"""Runs a storage node's read threads with the twin, on simulated streams.

This is the simulation's counterpart of storage_node/native_reads.py. A thread is a task outside the node's event loop, so
it neither ends a run of the fast path nor waits for one.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from proto.storage_pb2 import ReadPagesReply
from runtime.rpc.transport import Stream
from storage_node.rpc.read_stream import Declined
from tests.simulation.process import Process
from tests.simulation.read_twin import Published, ReadTwin
from volume.errors import VolumeError

_FAILS_TO_START: Final = 0.2
_DECLINES: Final = 0.05
"""C declines more than its twin, such as pages with very long records."""
_WAITS_FOR_DISK: Final = 0.1
_DISK_S: Final = 0.005


class SimReadThreads(ReadTwin):
    """The simulation's implementation of storage_node.rpc.read_stream.ReadThreads."""

    def __init__(self, process: Process, rng: random.Random, counts: Counter[str]) -> None:
        super().__init__()
        self.process = process
        self.rng = rng
        self.counts = counts

    async def start(self, stream: Stream, request: bytes) -> "_Thread | None":
        if self.rng.random() < _FAILS_TO_START:
            return None
        thread = _Thread(self, stream)
        thread.retry(request)
        return thread


class _Thread:
    """The simulation's storage_node.rpc.read_stream.ReadThread."""

    def __init__(self, owner: SimReadThreads, stream: Stream) -> None:
        self._owner = owner
        self._stream = stream
        self._steps = asyncio.Queue[Callable[[], Awaitable[None]]]()
        self._declined = asyncio.Queue[Declined | BaseException | None]()
        self._tasks = [owner.process.spawn(work, outside=True) for work in (self._listen, self._work)]
        for task in self._tasks:
            task.add_done_callback(
                lambda it: self._declined.put_nowait(None if it.cancelled() else it.exception())
            )

    async def receive(self) -> Declined | None:
        if isinstance(found := await self._declined.get(), BaseException):
            raise found
        return found

    def retry(self, request: bytes) -> None:
        self._steps.put_nowait(partial(self._serve, request, is_retried=True))

    async def send(self, reply: bytes) -> None:
        self._steps.put_nowait(partial(self._stream.send, reply))

    async def close(self) -> None:
        self._stream.cancel()
        for task in self._tasks:
            task.cancel()

    async def _listen(self) -> None:
        with suppress(VolumeError):
            while (request := await self._stream.receive()) is not None:
                self._steps.put_nowait(partial(self._serve, request, is_retried=False))

    async def _work(self) -> None:
        with suppress(VolumeError):
            while step := await self._steps.get():
                await step()

    async def _serve(self, request: bytes, *, is_retried: bool) -> None:
        twin, rng = self._owner, self._owner.rng
        found = twin.hold_view(request, is_retried=is_retried)
        if isinstance(found, Published):
            if rng.random() < _WAITS_FOR_DISK:
                await asyncio.sleep(rng.uniform(0, _DISK_S))
            found = Declined(request, False) if rng.random() < _DECLINES else twin.answer(request, found)
        if isinstance(found, Declined):
            self._declined.put_nowait(found)
        else:
            twin.counts["thread_reads"] += 1
            twin.counts["dense_replies"] += bool(ReadPagesReply.FromString(found).dense)
            await self._stream.send(found)
