"""One storage node behind its RPC server, and a writer's stream to it."""

import asyncio
import random
from typing import Any, Final

import pytest

from proto import storage_pb2 as pb
from runtime.rpc.transport import Stream
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from storage_node.store.segment_store import SegmentStore
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Host, Network
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, frame_of
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import LSN_ZERO, Epoch, GroupId, SegmentId
from volume.limits import LEASE_S
from volume.quorum_set import QuorumSet

SERVICE: Final = "/sixfold.storage.Storage/"
SIX: Final = "n b c d e f"
SECOND_GROUP: Final = GroupId(1)
NO_EPOCH: Final = Epoch(0)
EPOCH_ONE: Final = Epoch(1)


class ServedNode:
    """A node that hosts slot 0 of two groups, and a client host."""

    def __init__(self) -> None:
        rng = random.Random(1)
        self.network = Network(rng)
        self.log = GroupLog()
        self.disk = SimDisk(rng)
        self._server = self.network.host("n", Process("n"))
        self._client = self.network.host("w", Process("w"))
        self.node = StorageNode("n", "az1", self.disk, self._server, SimClock(), rng)
        self._epoch = 1

    async def start(self) -> None:
        await self.node.open()
        for group in (GROUP, SECOND_GROUP):
            await self.node.create_segment(VOLUME, SegmentId(group, 0), quorum_set(SIX))
            await self.node.host.segment(VOLUME, group).promise(EPOCH_ONE)
            await self.node.host.segment(VOLUME, group).install(self.log.timeline, LSN_ZERO)
        await self._server.serve("n:1", StorageService(self.node).handlers())
        await asyncio.sleep(2 * LEASE_S)  # leases from before the start have expired

    @property
    def segment(self) -> SegmentStore:
        return self.node.host.segment(VOLUME, GROUP)

    @property
    def client(self) -> Host:
        return self._client

    async def ask(self, method: str, request: Any) -> bytes:
        return await self._client.call("n:1", SERVICE + method, request.SerializeToString(), timeout_s=5.0)

    async def join(self, words: str, group: GroupId = GROUP) -> QuorumSet:
        """Send the group's next membership."""
        segment = self.node.host.segment(VOLUME, group)
        members = quorum_set(words, segment.group_slot.membership.epoch + 1)
        await self.node.host.join(segment, members, NO_EPOCH)
        return members


class Writer:
    """The writer's end of an AppendLog stream."""

    def __init__(self, wired: ServedNode, epoch: int = 1) -> None:
        self._log = wired.log
        self._epoch = epoch
        self._stream: Stream = wired.client.open_stream("n:1", SERVICE + "AppendLog")

    async def tell(
        self,
        *,
        pages: tuple[int, ...] = (),
        beat: int = 0,
        knows: dict[GroupId, int] | None = None,
        more: bytes = b"",
    ) -> None:
        frames = b"".join(frame_of([self._log.write(page)], self._epoch) for page in pages)
        told = [pb.GroupEpoch(group=group, epoch=epoch) for group, epoch in (knows or {}).items()]
        request = pb.AppendRequest(
            volume=VOLUME, epoch=self._epoch, frames=frames + more, beat=beat, membership=told
        )
        await self._stream.send(request.SerializeToString())

    def close(self) -> None:
        self._stream.cancel()

    async def hear(self) -> pb.AppendReply:
        async with asyncio.timeout(5):
            data = await self._stream.receive()
        assert data is not None
        return pb.AppendReply.FromString(data)

    async def hear_nothing(self) -> None:
        with pytest.raises(TimeoutError):
            await self.hear()
