"""Reads pages from one storage node over one stream. Many requests are under way at once; answers carry their numbers.

A request opens the stream if there is none. When the stream breaks, all requests under way fail, and their callers
ask another node.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from clients.storage import StorageClient, decode_reply
from proto import storage_pb2 as pb
from runtime.storage_messages import pages_of
from runtime.transport import Stream, Transport
from volume.errors import (
    DeadlineExceeded,
    PeerUnavailable,
    VolumeBusy,
    VolumeError,
    error_from_text,
)
from volume.ids import Epoch, VolumeId
from volume.limits import CALL_TIMEOUT_S
from volume.page_block import DatedPage
from volume_client.page_cache import Version
from volume_client.reading.read_plan import GroupRead

_UNDER_WAY_MAX: Final = 10_000
_version: Final[Callable[[DatedPage], Version]] = partial(tuple.__new__, Version)
"""A faster Version._make."""


class _Waiting(NamedTuple):
    answer: "asyncio.Future[pb.ReadPagesReply]"
    deadline: float


class NodeStream:
    def __init__(
        self, transport: Transport, volume: VolumeId, epoch: Epoch, timeline_epoch: Epoch, address: str
    ) -> None:
        """A view reads with NO_EPOCH, so no writer can fence it. It names the epoch of its read point's timeline."""
        self._node = StorageClient(transport, address)
        self._volume, self._epoch, self._timeline_epoch = volume, epoch, timeline_epoch
        self._address = address
        self._stream: Stream | None = None
        self._receiver: asyncio.Task[None] | None = None
        self._waiting: dict[int, _Waiting] = {}
        """The requests under way by their numbers, oldest first."""
        self._timer: asyncio.TimerHandle | None = None
        """One timer for all requests. A timer for each request would cost a tenth of a read."""
        self._last_id = 0

    async def read(self, wanted: GroupRead) -> list[Version]:
        """Compares the pages' checksums. Raises the error that the node answers, CorruptPage, PeerUnavailable, DeadlineExceeded."""
        if len(self._waiting) >= _UNDER_WAY_MAX:
            raise VolumeBusy(f"read from {self._address}: {_UNDER_WAY_MAX} reads are under way")
        stream = self._open()
        self._last_id += 1
        request = pb.ReadPagesRequest(
            id=self._last_id,
            volume=self._volume,
            epoch=self._epoch,
            timeline_epoch=self._timeline_epoch,
            group=wanted.group,
            read_lsn=wanted.read_lsn,
            required_scl=wanted.required,
            page=wanted.pages,
            takes_blocks=True,
        )
        loop = asyncio.get_running_loop()
        waiting = self._waiting[request.id] = _Waiting(loop.create_future(), loop.time() + CALL_TIMEOUT_S)
        if self._timer is None:
            self._timer = loop.call_at(waiting.deadline, self._give_up)
        try:
            await stream.send(request.SerializeToString())
            reply = await waiting.answer
        finally:
            self._waiting.pop(request.id, None)
            # If `send` has raised, nobody reads the error of `answer`. After `cancel`, asyncio does not log this error.
            waiting.answer.cancel()
        if reply.error:
            raise error_from_text(reply.error)
        return list(map(_version, pages_of(reply, wanted.pages).unpack(wanted.pages)))

    def _give_up(self) -> None:
        """Fail the requests whose deadline has passed. Come back at the next deadline."""
        self._timer = None
        loop = asyncio.get_running_loop()
        for answer, deadline in self._waiting.values():
            if deadline > loop.time():
                self._timer = loop.call_at(deadline, self._give_up)
                return
            if not answer.done():
                answer.set_exception(DeadlineExceeded(f"read from {self._address}: no answer in time"))

    def _open(self) -> Stream:
        if self._stream is None:
            self._stream = self._node.open_stream(pb.ReadPagesRequest)
            self._receiver = asyncio.create_task(self._receive(self._stream))
        return self._stream

    async def _receive(self, stream: Stream) -> None:
        reason: VolumeError = PeerUnavailable(f"read from {self._address}: the stream has ended")
        try:
            while (data := await stream.receive()) is not None:
                reply = decode_reply(pb.ReadPagesReply, data, self._address)
                waiting = self._waiting.get(reply.id)
                if waiting is not None and not waiting.answer.done():
                    waiting.answer.set_result(reply)
        except VolumeError as error:
            reason = error
        finally:
            self._stream = None
            stream.cancel()
            for answer, _ in self._waiting.values():
                if not answer.done():
                    answer.set_exception(reason)

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._receiver is not None:
            self._receiver.cancel()
            await asyncio.gather(self._receiver, return_exceptions=True)
