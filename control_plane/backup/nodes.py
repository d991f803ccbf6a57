"""A backup's requests to storage nodes.

They are the peers' gossip and copy RPCs, so no commit waits for them.
"""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Final

from backup.contents import BackupLayer, LogPosition
from clients.storage import StorageClient
from control_plane.metadata.metadata import Metadata
from control_plane.probes.fan_out import gather_responses
from proto import storage_pb2 as pb
from runtime.rpc.transport import Stream, Transport
from volume.errors import (
    DeadlineExceeded,
    LsnCollected,
    NotYetComplete,
    PeerUnavailable,
    QuorumLost,
    UnknownFormat,
)
from volume.ids import GroupId, Lsn, VolumeId
from volume.quorum import READ_QUORUM
from volume.timeline import EMPTY_TIMELINE, Timeline

_TIMEOUT_S: Final = 20.0
"""A node may have to write or fetch a layer first."""

_ANY: Final = 2**32 - 1
"""A backup needs no membership updates, and accepts layers of every format."""


@dataclass(frozen=True, slots=True)
class SourceSegment:
    """A voting segment that a backup can read from, with its progress."""

    volume: VolumeId
    group: GroupId
    node: str
    address: str
    scl: Lsn
    flushed_lsn: Lsn
    known_vdl: Lsn
    timeline: Timeline


class BackupNodes:
    """The backup's client for storage nodes."""

    def __init__(self, metadata: Metadata, transport: Transport) -> None:
        self._metadata = metadata
        self._transport = transport

    async def source_segments(self, volume: VolumeId) -> list[list[SourceSegment]]:
        """Return the reachable segments of each group. Raises QuorumLost."""
        state = await self._metadata.state()
        groups = state.live_record(volume).volume.groups
        held = {
            node: ids
            for node in state.nodes
            if (ids := [group.id for group in groups if any(each.node == node.id for each in group.voters)])
        }
        found: list[list[SourceSegment]] = [[] for _ in groups]
        for answer in await gather_responses(
            self._ask(volume, ids, node.id, node.address) for node, ids in held.items()
        ):
            for each in answer or ():
                found[each.group].append(each)
        for group, source_segments in enumerate(found):
            if len(source_segments) < READ_QUORUM:
                raise QuorumLost(
                    f"only {len(source_segments)} segments of pg{group} are responding; {READ_QUORUM} are needed"
                )
        return found

    async def _ask(
        self, volume: VolumeId, groups: list[GroupId], node: str, address: str
    ) -> list[SourceSegment]:
        asks = [
            pb.GossipAsk(volume=volume, group=group, membership_epoch=_ANY, no_frames=True, for_backup=True)
            for group in groups
        ]
        reply = await StorageClient(self._transport, address).ask(pb.GossipRequest(ask=asks), pb.GossipReply)
        return [
            SourceSegment(
                volume,
                GroupId(each.group),
                node,
                address,
                Lsn(each.scl),
                Lsn(each.flushed_lsn),
                Lsn(each.known_vdl),
                Timeline.decode(each.timeline) if each.timeline else EMPTY_TIMELINE,
            )
            for each in reply.answer
            if each.group in groups
        ]

    async def frames_after(self, source_segment: SourceSegment, lsn: Lsn) -> bytes:
        """Fetch about a megabyte of log. Raises LsnCollected."""
        ask = pb.GossipAsk(
            volume=source_segment.volume, group=source_segment.group, scl=lsn, membership_epoch=_ANY
        )
        client = StorageClient(self._transport, source_segment.address)
        reply = await client.ask(pb.GossipRequest(ask=[ask]), pb.GossipReply)
        if any(each.log_start > lsn for each in reply.answer):
            raise LsnCollected(f"the nodes no longer have the log of pg{source_segment.group} after {lsn}")
        return b"".join(each.frames for each in reply.answer)

    async def layers_at(self, source_segment: SourceSegment, mark: LogPosition) -> dict[str, BackupLayer]:
        """By file: the layers that a read at the mark searches, newest first. Raises LsnCollected, NotYetComplete."""
        end = mark.end_of(source_segment.group)
        doing = f"copy pg{source_segment.group} from {source_segment.node}"
        request = pb.ListLayersRequest(
            volume=source_segment.volume,
            group=source_segment.group,
            up_to=end,
            layer_format=_ANY,
            for_backup=True,
        )
        listed = await StorageClient(self._transport, source_segment.address, _TIMEOUT_S).ask(
            request, pb.ListLayersReply
        )
        if listed.retained_from > mark.lsn and mark.lsn not in listed.kept_point:
            raise LsnCollected(f"{doing}: it no longer has lsn {mark.lsn}")
        if listed.complete_lsn < end or Timeline.decode(listed.timeline).epoch < mark.timeline.epoch:
            raise NotYetComplete(f"{doing}: it is behind")
        if not all(each.head for each in listed.layer):
            raise UnknownFormat(f"{doing}: it runs an older release; upgrade it")
        return {each.name: _layer_of(each) for each in listed.layer}

    def open_files(self, source_segment: SourceSegment) -> Stream:
        """Open a stream for `chunks_of`. The node keeps its layers until the stream is cancelled."""
        return StorageClient(self._transport, source_segment.address).open_stream(pb.CopyLayerRequest)


async def chunks_of(
    stream: Stream, source_segment: SourceSegment, file: str, size: int
) -> AsyncIterator[bytes]:
    request = pb.CopyLayerRequest(volume=source_segment.volume, group=source_segment.group, name=file)
    await stream.send(request.SerializeToString())
    while size > 0:
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                chunk = await stream.receive()
        except TimeoutError:
            raise DeadlineExceeded(f"copy {file}: {source_segment.node} sends nothing") from None
        if not chunk:
            raise PeerUnavailable(f"copy {file}: {source_segment.node} has sent only a part")
        size -= len(chunk)
        yield chunk


def _layer_of(message: pb.Layer) -> BackupLayer:
    lsns, commit = (Lsn(message.lsn_from), Lsn(message.lsn_to)), (Lsn(message.commit_lsn), message.commit_us)
    return BackupLayer(
        message.kind,
        *lsns,
        message.page_count,
        message.size,
        message.crc,
        *commit,
        message.emptied,
        message.head,
        message.tail,
    )
