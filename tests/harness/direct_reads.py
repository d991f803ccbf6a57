"""Reads pages from a node of the test's choice, without a cache."""

from functools import partial

from runtime.rpc.transport import Transport
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId
from volume_client.reading.node_stream import NodeStream
from volume_client.reading.read_plan import GroupRead
from volume_client.segment_calls import NO_EPOCH
from volume_client.versions import Version


class DirectReads:
    """A client with one read stream to each storage node that it has asked."""

    def __init__(
        self, transport: Transport, volume: VolumeId, epoch: Epoch = NO_EPOCH, *, timeline_epoch: Epoch
    ) -> None:
        self._stream_to = partial(NodeStream, transport, volume, epoch, timeline_epoch)
        self._streams: dict[str, NodeStream] = {}

    async def read_pages(
        self, address: str, group: GroupId, lsn: Lsn, required: Lsn, pages: list[PageNumber]
    ) -> list[Version]:
        stream = self._streams.setdefault(address, self._stream_to(address))
        return await stream.read(GroupRead(group, pages, lsn, required))

    async def close(self) -> None:
        for stream in self._streams.values():
            await stream.close()
