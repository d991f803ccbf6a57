"""Keeps commits in LSN order while workers pack the large ones."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

from runtime.system.worker_threads import Workers
from volume.ids import Lsn
from volume.limits import PAGE_SIZE_BYTES
from volume_client.lifetime import Lifetime
from volume_client.writing.commit_framing import FramedCommit, NumberedCommit
from volume_client.writing.frames import Frame


class PackingQueue:
    """The commits that have their LSNs, but are not sent, because they or earlier ones are being packed.

    If packing fails, the volume's lifetime ends, and no later commit is sent.
    """

    def __init__(
        self, lifetime: Lifetime, send: Callable[[Lsn, Sequence[Frame]], None], progress: asyncio.Event
    ) -> None:
        """`progress` is set when commits have left the queue."""
        self.size_bytes = 0
        """The unpacked size of the commits. It is 0 only if there are none."""
        self._lifetime = lifetime
        self._send = send
        self._progress = progress
        self._order: deque[Lsn] = deque()
        self._packed: dict[Lsn, FramedCommit] = {}

    def add_framed(self, framed: FramedCommit) -> None:
        if self._order:
            self._enqueue(framed)
            self._packed[framed.commit.lsn] = framed
        else:
            self._send(framed.commit.lsn, framed.frames)

    def add_numbered(self, numbered: NumberedCommit, workers: Workers) -> None:
        self._enqueue(numbered)
        self._lifetime.spawn(self._pack(numbered, workers))

    def _enqueue(self, entry: FramedCommit | NumberedCommit) -> None:
        self._order.append(entry.commit.lsn)
        self.size_bytes += len(entry.pages) * PAGE_SIZE_BYTES

    async def _pack(self, numbered: NumberedCommit, workers: Workers) -> None:
        self._packed[numbered.commit.lsn] = await workers.run(numbered.pack)
        while self._order and self._order[0] in self._packed:
            framed = self._packed.pop(self._order[0])
            self._send(framed.commit.lsn, framed.frames)
            self._order.popleft()
            self.size_bytes -= len(framed.pages) * PAGE_SIZE_BYTES
            self._progress.set()
