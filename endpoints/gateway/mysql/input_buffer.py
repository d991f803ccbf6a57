"""Buffers what a client sends after its login. The gateway keeps only the start of a long command."""

import asyncio
from collections.abc import Callable
from typing import Final

from endpoints.gateway.connection import Connection
from endpoints.gateway.mysql.packets import HEADER_BYTES, PAYLOAD_BYTES_MAX, header, number

START_BYTES: Final = 256 * 1024
"""This size has room for the types of 65,535 parameters."""

_HALF_PACKET_S: Final = 30.0
"""MySQL's net_read_timeout. Once a command's start is forwarded, the server's own limit applies."""


class InputBuffer:
    """The bounded input buffer of one client."""

    def __init__(self, client: Connection) -> None:
        self._client = client
        self._data = bytearray()
        self._is_paused = False
        self._arrival: asyncio.Future[None] | None = None
        self._half_packet: asyncio.TimerHandle | None = None

    def open(self, on_eof: Callable[[], None]) -> None:
        self._client.follow(self._on_data, on_eof, on_eof)

    def close(self) -> None:
        """Stop buffering, and return the unread bytes to the connection."""
        self._stop_timer()
        self._client.unfollow()
        self._client.unread += self._data

    @property
    def size(self) -> int:
        """The payload size of the next packet."""
        return number(self._data[:3])

    @property
    def is_empty(self) -> bool:
        return not self._data

    def start(self) -> bytes | None:
        """Return the start of the next command's payload, or None until it has arrived. Raises
        ConnectionError.
        """
        if not self._data:
            return None
        end = HEADER_BYTES + min(self.size, START_BYTES)
        if len(self._data) < end:
            loop = asyncio.get_running_loop()
            self._half_packet = self._half_packet or loop.call_later(_HALF_PACKET_S, self._client.abort)
            return None
        self._stop_timer()
        if self._data[3] or end == HEADER_BYTES:
            raise ConnectionAbortedError("this is no command")
        return bytes(self._data[HEADER_BYTES:end])

    def drop(self) -> None:
        """Discard the next command, which `start` must have returned in full."""
        del self._data[: HEADER_BYTES + self.size]

    async def pass_command(self, server: Connection, start: bytes) -> None:
        """Forward the next command, with `start` in place of its own start."""
        size = self.size
        replaced = min(size, START_BYTES)
        del self._data[: HEADER_BYTES + replaced]
        server.write(header(size - replaced + len(start)) + start)
        if size > replaced:
            await self._pass(server, size - replaced)
        while size == PAYLOAD_BYTES_MAX:
            size = await self._pass_packet(server)

    async def pass_file(self, server: Connection) -> None:
        """Forward the file of LOAD DATA LOCAL. An empty packet ends it, unless that packet only terminates a
        long one.
        """
        before = 0
        while (size := await self._pass_packet(server)) or before == PAYLOAD_BYTES_MAX:
            before = size

    async def _pass_packet(self, server: Connection) -> int:
        while len(self._data) < HEADER_BYTES:
            await self._more_for(server)
        size = self.size
        await self._pass(server, HEADER_BYTES + size)
        return size

    async def _pass(self, server: Connection, size: int) -> None:
        while size:
            while not self._data:
                await self._more_for(server)
            part = bytes(self._data[:size])
            del self._data[:size]
            server.write(part)
            size -= len(part)

    async def _more_for(self, server: Connection) -> None:
        if server.is_lost or self._client.is_at_eof:
            raise ConnectionResetError("the connection has ended within a command")
        await self.next_event()

    def next_event(self) -> asyncio.Future[None]:
        """Return a future that completes at the next data or `wake`."""
        if self._is_paused:
            self._is_paused = False
            self._client.resume()
        self._arrival = asyncio.get_running_loop().create_future()
        return self._arrival

    def wake(self) -> None:
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    def _on_data(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > HEADER_BYTES + START_BYTES:
            self._is_paused = True
            self._client.pause()
        self._stop_timer()
        self.wake()

    def _stop_timer(self) -> None:
        if self._half_packet is not None:
            self._half_packet.cancel()
            self._half_packet = None
