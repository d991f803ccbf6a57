"""The RPC interface between processes. socket_transport.py implements it, and so does the simulation."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

InlineHandler = Callable[[bytes, bool], bool]
"""A callback that handles a message without blocking and returns True, or declines it. A declined message may be
offered again. The second argument says whether the next message has already arrived."""


class Stream(Protocol):
    """One end of a message stream. Delivery is ordered and reliable until the stream fails."""

    async def send(self, message: bytes) -> None: ...

    @property
    def has_room(self) -> bool:
        """True if `send` would not wait."""

    def send_nowait(self, message: bytes) -> None:
        """Send without waiting. Call this only while `has_room` is true."""

    def send_all_nowait(self, messages: Iterable[bytes]) -> None:
        """Like `send_nowait`, for several small messages in one write."""

    async def receive(self, take: InlineHandler | None = None) -> bytes | None:
        """Return the next message, or None after the peer has closed the stream. Raises VolumeError if the stream has
        failed.

        With `take`, return the first message that `take` declines, and raise what `take` raises. The other messages
        wake no task, because `take` runs in the socket's callback.
        """

    def cancel(self) -> None: ...


Unary = Callable[[bytes], Awaitable[bytes]]
StreamHandler = Callable[[Stream], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Handlers:
    """A server's handlers by the full name of their method: "/sixfold.storage.Storage/ReadPages"."""

    unary: Mapping[str, Unary] = field(default_factory=dict)
    stream: Mapping[str, StreamHandler] = field(default_factory=dict)

    def __or__(self, other: "Handlers") -> "Handlers":
        return Handlers({**self.unary, **other.unary}, {**self.stream, **other.stream})


class Server(Protocol):
    """A running RPC server."""

    address: str

    async def stop(self) -> None: ...


class Transport(Protocol):
    """The network as a process sees it: unary calls, streams and servers."""

    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        """Send one request, without retries. Raises the handler's VolumeError, PeerUnavailable or DeadlineExceeded."""

    def open_stream(self, address: str, method: str) -> Stream: ...

    async def serve(self, address: str, handlers: Handlers) -> Server:
        """Listen at "host:port". Port 0 selects a free port, which the server's `address` reports."""

    async def close(self) -> None: ...
