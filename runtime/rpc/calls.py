"""Unary RPCs, multiplexed over one long-lived stream. A call costs a fraction of a gRPC call in Python.

    request   u64 number, u16 size of the method's name, the name, the message
    cancel    u64 number, u16 0; sent when the client no longer waits for the answer
    answer    u64 number, u16 0, the message; or u16 1, "ClassName: message" of the VolumeError that the handler raised

Many calls can be in flight, and their responses may arrive in any order.
"""

import asyncio
import struct
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from typing import Final

from google.protobuf.message import DecodeError

from runtime.clock import until_tick
from runtime.logs import get_logger
from runtime.rpc.transport import Stream, StreamHandler, Unary
from volume.errors import (
    DeadlineExceeded,
    InvalidRequest,
    PeerUnavailable,
    VolumeError,
    error_as_text,
    error_from_text,
)

events = get_logger("runtime.calls")

_HEAD: Final = struct.Struct("<QH")
_ANSWER, _ERROR = range(2)
_IN_FLIGHT_MAX: Final = 1000


def error_to_send(error: Exception, method: str) -> str:
    """Serialize the error of a handler for the client. An unexpected exception is logged, and becomes Internal."""
    if isinstance(error, VolumeError):
        return error_as_text(error)
    if isinstance(error, DecodeError):
        return f"InvalidRequest: {method}: the message cannot be decoded"
    events.error("rpc.bug", method=method, exc_info=error)
    return f"Internal: {method}: {type(error).__name__}, see the log of the process that answered"


def calls_handler(handlers: Mapping[str, Unary]) -> StreamHandler:
    """Return the server's handler for a stream of calls."""

    async def answer(stream: Stream, number: int, method: str, request: bytes) -> None:
        try:
            if method not in handlers:
                raise InvalidRequest(f"no method is called {method!r}")
            kind, message = _ANSWER, await handlers[method](request)
        except Exception as error:
            kind, message = _ERROR, error_to_send(error, method).encode()
        with suppress(VolumeError):  # the client has disconnected
            await stream.send(_HEAD.pack(number, kind) + message)

    async def serve(stream: Stream) -> None:
        running: dict[int, asyncio.Task[None]] = {}
        try:
            while (data := await stream.receive()) is not None:
                if len(data) < _HEAD.size or len(running) >= _IN_FLIGHT_MAX:
                    raise InvalidRequest(f"call: {len(data)} bytes, while {len(running)} calls are under way")
                number, size = _HEAD.unpack_from(data)
                name, request = data[_HEAD.size : _HEAD.size + size], data[_HEAD.size + size :]
                if size:
                    work = answer(stream, number, name.decode("ascii", "replace"), request)
                    running[number] = task = asyncio.create_task(work)
                    task.add_done_callback(lambda _, number=number: running.pop(number, None))  # type: ignore[misc]
                elif number in running:
                    running[number].cancel()
        finally:
            for task in running.values():
                task.cancel()

    return serve


class Calls:
    """The client side of one stream of calls. It cannot be reused after the stream has failed or closed for idleness."""

    def __init__(self, stream: Stream, unused_s: float = 0.0) -> None:
        """With `unused_s`, the stream closes after a full period of that length without a call,
        which also stops its pings."""
        self._stream = stream
        self._numbers = count()
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._receiving = asyncio.create_task(self._receive())
        self._in_flight = 0
        self._was_used = True
        self._closed_as_idle = False
        if unused_s:
            self._close_if_unused(unused_s)

    @property
    def is_closed(self) -> bool:
        return self._closed_as_idle or self._receiving.done()

    def _close_if_unused(self, every_s: float) -> None:
        if not self._in_flight and not self._was_used:
            self._closed_as_idle = True
            self._receiving.cancel()
        elif not self.is_closed:
            self._was_used = False
            asyncio.get_running_loop().call_later(until_tick(every_s), self._close_if_unused, every_s)

    async def call(self, method: str, request: bytes, timeout_s: float) -> bytes:
        """Send a request, and wait for its response.
        Raises the handler's VolumeError, PeerUnavailable or DeadlineExceeded."""
        number, name = next(self._numbers), method.encode()
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._in_flight += 1
        try:
            async with asyncio.timeout(timeout_s):
                await self._stream.send(_HEAD.pack(number, len(name)) + name + request)
                self._waiting[number] = answer
                return await answer
        except TimeoutError:
            raise DeadlineExceeded(f"{method}: no answer in time") from None
        finally:
            self._in_flight -= 1
            self._was_used = True
            self._waiting.pop(number, None)
            if answer.cancelled() and self._stream.has_room:
                self._stream.send_nowait(_HEAD.pack(number, 0))

    async def _receive(self) -> None:
        failure: VolumeError = PeerUnavailable("call: the other end has closed the stream")
        try:
            while (data := await self._stream.receive()) is not None:
                self._deliver(data)
        except VolumeError as error:
            failure = error
        except struct.error:
            failure = InvalidRequest("call: the answer is cut off")
        finally:
            self._stream.cancel()
            for answer in self._waiting.values():
                if not answer.done():
                    answer.set_exception(type(failure)(str(failure)))

    def _deliver(self, data: bytes) -> None:
        """Pass a response to its caller. No variable of `_receive` may keep it: an error refers to the caller's frames."""
        number, kind = _HEAD.unpack_from(data)
        answer = self._waiting.get(number)
        if answer is None or answer.done():
            return
        if kind == _ANSWER:
            answer.set_result(data[_HEAD.size :])
        else:
            answer.set_exception(error_from_text(data[_HEAD.size :].decode("utf-8", "replace")))

    async def close(self) -> None:
        self._receiving.cancel()
        await asyncio.gather(self._receiving, return_exceptions=True)
