"""Asks storage nodes for the load of their disks, but only while reads depend on it."""

import asyncio
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from proto import storage_pb2 as pb
from runtime.clock import Clock
from runtime.loops import cancel_and_wait
from volume.errors import VolumeError
from volume.quorum_set import Member
from volume_client.reading.homes import NodeDisk
from volume_client.reading.node_stream import NodeStream

_INTERVAL_S: Final = 2.0
_TIMEOUT_S: Final = 2.0
_RECENT_S: Final = 10.0


class NodeDisks:
    """The last report of each node that answers."""

    def __init__(self, stream: Callable[[Member], NodeStream], clock: Clock) -> None:
        self.by_node: Final[dict[str, NodeDisk]] = {}
        self._stream = stream
        self._clock = clock
        self._due_s: dict[str, float] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._is_closed = False

    def saturated_requests_per_s(self) -> float:
        """Return the rate of a saturated disk, or 0 if a write quorum can avoid such disks, or no reads compete for them."""
        since_s = self._clock.monotonic() - _RECENT_S
        recent = (disk for node, disk in self.by_node.items() if self._due_s.get(node, -inf) > since_s)
        rates = {disk.device: disk.requests_per_s for disk in recent if disk.is_saturated}
        return max(rates.values()) if len(rates) > 1 else 0.0

    def refresh(self, members: Iterable[Member]) -> None:
        """Ask in the background for the reports that are due. Never call this during a run of a fast path."""
        now_s = self._clock.monotonic()
        for member in members:
            if now_s >= self._due_s.get(member.node, -inf) and not self._is_closed:
                self._due_s[member.node] = inf
                self._tasks[member.node] = asyncio.create_task(self._ask(member))

    async def _ask(self, member: Member) -> None:
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                reply = await self._stream(member).node.ask(pb.TellDiskLoadRequest(), pb.TellDiskLoadReply)
            self.by_node[member.node] = NodeDisk(*(getattr(reply, name) for name in NodeDisk._fields))
        except (VolumeError, TimeoutError):
            self.by_node.pop(member.node, None)
        self._due_s[member.node] = self._clock.monotonic() + _INTERVAL_S

    async def close(self) -> None:
        self._is_closed = True
        await cancel_and_wait(*self._tasks.values())
