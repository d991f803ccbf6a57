"""Relays bytes between two connections in both directions. When one closes, the other is closed too."""

import asyncio
from typing import cast

from runtime.network.keepalive import enable_keepalive


class PipeEnd(asyncio.Protocol):
    """One of the two connections of a relay. `early` holds the bytes that were already read from it."""

    def __init__(self, early: bytes = b"") -> None:
        self.closed = asyncio.Event()
        self.transport: asyncio.Transport
        self._early = early
        self._other: asyncio.Transport | None = None

    def join(self, other: "PipeEnd") -> None:
        self._other, other._other = other.transport, self.transport
        for source, target in ((self, other.transport), (other, self.transport)):
            if not source.transport.is_closing():
                source.transport.resume_reading()
            PipeEnd.data_received(source, source._early)  # a subclass has seen these bytes already
            source._early = b""
            if source.transport.is_closing():
                target.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's transports are not subclasses
        enable_keepalive(transport)

    def data_received(self, data: bytes) -> None:
        if self._other is None:
            self._early += data
            self.transport.pause_reading()
        elif not self._other.is_closing():
            self._other.write(data)

    def pause_writing(self) -> None:
        if self._other is not None and not self._other.is_closing():
            self._other.pause_reading()

    def resume_writing(self) -> None:
        if self._other is not None and not self._other.is_closing():
            self._other.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self.closed.set()
        if self._other is not None:
            self._other.close()
