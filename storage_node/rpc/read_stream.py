"""Serves the streams of page reads. A stream begins on the event loop, and moves to a thread as soon as it can.

The thread answers from views (store/read_views.py), so reads and commits do not wait for each other. It declines the
other requests. For those the event loop publishes a view, or answers them itself, so only it reports errors and corruption.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from proto import storage_pb2 as pb
from runtime.rpc.transport import Stream
from storage_node.layers.remote import ChunksMissing
from storage_node.restore.backup_reads import BackupReads
from storage_node.store.read_views import ReadViews, ViewTable
from storage_node.store.segment_reads import NotMaterialized
from storage_node.store.segment_store import SegmentStore
from volume.errors import VolumeBusy, VolumeError, error_as_text

_SCAN_PAGES: Final = 64
"""Reading this many pages takes most of a millisecond."""

_SMALL_REQUEST_BYTES_MAX: Final = 6 * _SCAN_PAGES
"""A longer request is not decoded just to count its pages."""

_WAITING_READS_MAX: Final = 1000

_THREADS_MAX: Final = 64
_RETRY_S: Final = 1.0
"""A stream that could not move to a thread tries again after this long."""

Send = Callable[[bytes], Awaitable[None]]


class Declined(NamedTuple):
    """A request that a thread has not answered. It expects one call of `retry` or `send` for it."""

    request: bytes
    lacks_view: bool
    """True if a view may be all that is missing. After `retry`, only if the request has waited for the disk."""


class ReadThread(Protocol):
    """The thread that serves a stream, as the event loop sees it."""

    async def receive(self) -> Declined | None:
        """Return the next declined request, or None once the stream is closed."""

    def retry(self, request: bytes) -> None: ...

    async def send(self, reply: bytes) -> None: ...

    async def close(self) -> None:
        """Close the stream, and stop the thread."""


class ReadThreads(ViewTable, Protocol):
    """Starts a node's read threads. native_reads.py implements it, and so does the simulation."""

    async def start(self, stream: Stream, request: bytes) -> ReadThread | None:
        """Move the stream to a thread that begins with this request. Return None, and change nothing, if that fails."""

    def pages_served(self) -> int: ...


class ReadStreams:
    """The read streams of one node."""

    def __init__(
        self,
        segment_for: Callable[[pb.ReadPagesRequest], SegmentStore],
        read: Callable[[pb.ReadPagesRequest], bytes],
        backup_reads: BackupReads,
        threads: ReadThreads | None,
    ) -> None:
        """`read` returns the encoded reply. Both functions raise VolumeError to refuse a request."""
        self._segment_for = segment_for
        self._read = read
        self._backup_reads = backup_reads
        self._threads = threads
        self._views = None if threads is None else ReadViews(threads)
        self._thread_count = 0
        self._waiting_reads: dict[asyncio.Task[None], Send] = {}

    async def serve(self, stream: Stream) -> None:
        """Serve one client's requests. Those that wait for a backup do not block the others."""
        loop, next_try_s = asyncio.get_running_loop(), 0.0

        def wants_thread() -> bool:
            return self._threads is not None and loop.time() >= next_try_s

        def answer_if_small(data: bytes, _more: bool) -> bool:
            if len(data) > _SMALL_REQUEST_BYTES_MAX or not stream.has_room or wants_thread():
                return False
            if len((request := pb.ReadPagesRequest.FromString(data)).page) >= _SCAN_PAGES:
                return False
            if answer := self._answer(request, stream.send):
                stream.send_nowait(answer)
            return True

        while (data := await stream.receive(answer_if_small)) is not None:
            if wants_thread():
                if await self._serve_in_thread(stream, data):
                    return
                next_try_s = loop.time() + _RETRY_S
            await self._answer_and_yield(data, stream.send)

    # With a thread

    async def _serve_in_thread(self, stream: Stream, first: bytes) -> bool:
        """Serve this request and the rest of the stream. Return False if the stream stays on the event loop."""
        assert self._threads is not None
        owes_replies = stream.send in self._waiting_reads.values()
        if self._thread_count >= _THREADS_MAX or owes_replies or not self._publish_for(first):
            return False
        self._thread_count += 1
        try:
            if thread := await self._threads.start(stream, first):
                await self._serve_declined(thread)
            return thread is not None
        finally:
            self._thread_count -= 1

    async def _serve_declined(self, thread: ReadThread) -> None:
        try:
            while declined := await thread.receive():
                if declined.lacks_view and self._publish_for(declined.request):
                    thread.retry(declined.request)
                else:
                    await self._answer_and_yield(declined.request, thread.send)
        finally:
            await thread.close()

    def _publish_for(self, data: bytes) -> bool:
        assert self._views is not None
        request = pb.ReadPagesRequest.FromString(data)
        try:
            return request.takes_blocks and self._views.publish_for(self._segment_for(request), request)
        except VolumeError:
            return False  # `_answer` meets the same error, and reports it

    # On the event loop

    async def _answer_and_yield(self, data: bytes, send: Send) -> None:
        if answer := self._answer(pb.ReadPagesRequest.FromString(data), send):
            await send(answer)
        await asyncio.sleep(0)  # many large requests may be queued, and commits have priority

    def _answer(self, request: pb.ReadPagesRequest, send: Send) -> bytes | None:
        """Return the encoded reply, or None if a task will send it later."""
        try:
            return self._read(request)
        except (ChunksMissing, NotMaterialized) as error:
            if len(self._waiting_reads) >= _WAITING_READS_MAX:
                return _refusal(request, VolumeBusy(str(error)))
            task = asyncio.create_task(self._answer_later(request, send))
            self._waiting_reads[task] = send
            task.add_done_callback(self._waiting_reads.pop)
            return None
        except VolumeError as error:
            return _refusal(request, error)

    async def _answer_later(self, request: pb.ReadPagesRequest, send: Send) -> None:
        async def read() -> bytes:
            await self._segment_for(request).materialize()
            return self._read(request)

        try:
            answer = await self._backup_reads.until_fetched(read)
        except VolumeError as error:
            answer = _refusal(request, error)
        with suppress(VolumeError):  # the client has disconnected
            await send(answer)


def _refusal(request: pb.ReadPagesRequest, error: VolumeError) -> bytes:
    return pb.ReadPagesReply(id=request.id, error=error_as_text(error)).SerializeToString()
