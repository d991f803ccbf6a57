"""Limits the requests in flight to a storage node, for operations that send one for each segment of a volume.

A node closes a connection with too many calls (runtime/rpc/calls.py), and it creates segments one at a time. So requests
wait here, and their deadline begins only when they are sent. Each volume has its own queue for each node, so a large fork
delays neither other volumes nor the polls of the node's status.
"""

import asyncio
from typing import Final

from google.protobuf.message import Message

from clients.service import Reply
from clients.storage import StorageClient
from runtime.rpc.transport import Transport
from volume.errors import DeadlineExceeded, PeerUnavailable
from volume.ids import VolumeId

IN_FLIGHT_MAX: Final = 16


class _Queue:
    """The requests about one volume to one node. If the node is unreachable or silent, all waiting ones fail."""

    def __init__(self, client: StorageClient) -> None:
        self.length = 0
        self.failure = ""
        self._client = client
        self._slots = asyncio.Semaphore(IN_FLIGHT_MAX)
        self._replies = 0

    async def ask(self, request: Message, reply: type[Reply]) -> Reply:
        async with self._slots:
            if self.failure:
                raise PeerUnavailable(f"an earlier request has failed: {self.failure}")
            replies_before = self._replies
            try:
                answer = await self._client.ask(request, reply)
            except (PeerUnavailable, DeadlineExceeded) as error:
                if isinstance(error, PeerUnavailable) or self._replies == replies_before:
                    self.failure = f"{type(error).__name__}: {error}"
                raise
            self._replies += 1
            return answer


class RequestQueues:
    """The queues of requests about single segments, by node and volume. A queue exists only while it has requests."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._queues: dict[tuple[str, VolumeId], _Queue] = {}

    async def ask(self, address: str, volume: VolumeId, request: Message, reply: type[Reply]) -> Reply:
        """Send the request when it is its turn. Raises VolumeError."""
        key = address, volume
        if (queue := self._queues.get(key)) is None or queue.failure:
            queue = self._queues[key] = _Queue(StorageClient(self._transport, address))
        queue.length += 1
        try:
            return await queue.ask(request, reply)
        finally:
            queue.length -= 1
            if not queue.length and self._queues.get(key) is queue:
                del self._queues[key]
