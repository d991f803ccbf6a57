"""Requests and streams between processes. socket_transport.py is one implementation, the simulator has another."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

Taker = Callable[[bytes, bool], bool]
"""Handles a message without waiting, and returns True. Or it refuses the message, which may then be offered again.
The second argument says whether the next message has arrived already."""


class Stream(Protocol):
    """One end of an ordered, reliable stream of messages, until it breaks."""

    async def send(self, message: bytes) -> None: ...

    @property
    def has_room(self) -> bool:
        """Would `send` return at once?"""
        ...

    def send_at_once(self, message: bytes) -> None:
        """Send without waiting; only while `has_room`."""
        ...

    async def receive(self, take: Taker | None = None) -> bytes | None:
        """The next message; None after the peer has ended the stream. Raises VolumeError if the stream broke.

        With `take`, returns the first message that `take` refuses, and raises what `take` raises. The other messages wake no
        task: `take` runs in the socket's callback.
        """
        ...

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
    address: str

    async def stop(self) -> None: ...


class Transport(Protocol):
    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        """Ask once. Raises the handler's VolumeError, PeerUnavailable or DeadlineExceeded."""
        ...

    def open_stream(self, address: str, method: str) -> Stream: ...

    async def serve(self, address: str, handlers: Handlers) -> Server:
        """Answer at "host:port". Port 0 means any free port; the server's `address` has its number."""
        ...

    async def close(self) -> None: ...
