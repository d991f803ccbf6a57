"""An instance's RPCs to storage nodes, other than page reads."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar

from clients.storage import StorageClient
from proto import storage_pb2 as pb
from runtime.rpc.storage_messages import tail_of
from runtime.rpc.transport import Stream, Transport
from volume.commit_stamps import ANY_TIME
from volume.errors import InvalidRequest, VolumeError, error_from_text
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, PageNumber, VolumeId
from volume.limits import CALL_TIMEOUT_S
from volume.quorum_set import Member
from volume.read_point import ReadPoint
from volume.recovery import SegmentTail
from volume.timeline import EMPTY_TIMELINE, Timeline

T = TypeVar("T")

NO_EPOCH: Final = Epoch(0)
"""The epoch of a read snapshot. It needs none, because it only reads, and no writer can change its read point."""

_SEGMENTS_PER_CALL: Final = 512
"""This bounds the size of a reply, and the time for which a request occupies the node."""


class AskedSegment(NamedTuple):
    """A segment as the writer knows it. A node refuses the request if its segment is another one."""

    group: GroupId
    member: Member
    membership: int
    wanted_scl: Lsn = LSN_ZERO
    """The end of the group's log, if it is known."""


OnReply = Callable[[AskedSegment, T | VolumeError], None]
"""Receives a segment's reply, or its refusal. If it raises an error, no more segments are asked."""


class TimelineInstalled(NamedTuple):
    """A segment's reply after it has installed a timeline."""

    scl: Lsn
    """The segment's SCL. Gossip may raise it later."""
    lease_left_s: float
    """The remaining lease of a writer of an older epoch, during which it may still serve reads."""


class SegmentCalls:
    """A client for one volume's RPCs in one epoch, to any storage node. Pins need no epoch."""

    def __init__(self, transport: Transport, volume: VolumeId, epoch: Epoch = NO_EPOCH) -> None:
        self._transport = transport
        self._volume = volume
        self._epoch = epoch

    async def promise_all(
        self, segments: Sequence[AskedSegment], on_reply: OnReply[SegmentTail | None]
    ) -> None:
        """Make segments of one node reject older epochs. Each replies with its log tail, or None if it is filling.

        Raises VolumeError, such as StaleEpoch, if the node as a whole refuses or does not respond.
        """
        for batch in _batches(segments):
            request = pb.PromiseAllRequest(volume=self._volume, epoch=self._epoch)
            reply = await self._ask_together(request, batch)
            timelines = {each.epoch: each for each in map(Timeline.decode, reply.timeline)}
            for segment, answer in zip(batch, reply.answer, strict=True):
                if answer.error:
                    on_reply(segment, error_from_text(answer.error))
                elif (tail := answer.tail).filling:
                    on_reply(segment, None)
                else:
                    timeline = timelines.get(Epoch(answer.timeline_epoch))
                    on_reply(segment, tail_of(segment.group, segment.member.slot, tail, timeline))

    async def install_all(
        self,
        timeline: Timeline,
        vdl: Lsn,
        segments: Sequence[AskedSegment],
        on_reply: OnReply[TimelineInstalled],
    ) -> None:
        """Make the timeline durable at segments of one node. It raises the same errors as `promise_all`."""
        for batch in _batches(segments):
            request = pb.InstallAllRequest(
                volume=self._volume, epoch=self._epoch, timeline=timeline.encode(), vdl=vdl
            )
            reply = await self._ask_together(request, batch)
            lease_left_s = reply.lease_left_ms / 1000
            for segment, answer in zip(batch, reply.answer, strict=True):
                installed = TimelineInstalled(Lsn(answer.scl), lease_left_s)
                on_reply(segment, error_from_text(answer.error) if answer.error else installed)

    async def _ask_together(
        self, request: pb.PromiseAllRequest | pb.InstallAllRequest, segments: Sequence[AskedSegment]
    ) -> pb.SegmentAnswers:
        for group, member, membership, wanted_scl in segments:
            request.segment.add(
                group=group,
                membership_epoch=membership,
                slot=member.slot,
                filling=member.filling,
                wanted_scl=wanted_scl,
            )
        reply = await self._node(segments[0].member.address).ask(request, pb.SegmentAnswers)
        if len(reply.answer) != len(segments):
            raise InvalidRequest(f"ask {len(segments)} segments: the reply has {len(reply.answer)} answers")
        return reply

    def open_log(self, address: str) -> Stream:
        """Open the stream that carries the log for all segments of a node."""
        return self._node(address).open_stream(pb.AppendRequest)

    def of_volume(self, volume: VolumeId) -> "SegmentCalls":
        """Return a client for those RPCs of any volume that need no epoch."""
        return SegmentCalls(self._transport, volume)

    async def changed_pages(
        self, address: str, group: GroupId, since: Lsn, at: ReadPoint
    ) -> list[PageNumber]:
        """Return a superset of the group's pages that have changed after `since`, up to `at`."""
        request = pb.ChangedPagesRequest(
            volume=self._volume,
            group=group,
            since=since,
            required_scl=at.group_ends[group],
            timeline_epoch=at.timeline_epoch,
        )
        reply = await self._node(address).ask(request, pb.ChangedPagesReply)
        return list(map(PageNumber, reply.page))

    async def commit_stamp(self, address: str, group: GroupId, lsn: Lsn) -> int:
        """Return the stamp of the commit that ends at this LSN, even if it is annulled, or 0 if the segment knows none."""
        request = pb.LookBackRequest(
            volume=self._volume, group=group, lsn=lsn, time_us=ANY_TIME, timeline=EMPTY_TIMELINE.encode()
        )
        reply = await self._node(address).ask(request, pb.LookBackReply)
        return reply.commit_us if reply.commit_lsn == lsn else 0

    async def pin(self, address: str, holder: str, lsn: Lsn) -> tuple[frozenset[GroupId], bool]:
        """Keep the LSN readable for PIN_S. Return the groups that the node can read at this LSN, and whether its
        garbage collection has passed it."""
        request = pb.PinRequest(volume=self._volume, holder=holder, lsn=lsn)
        reply = await self._node(address).ask(request, pb.PinReply)
        return frozenset(map(GroupId, reply.group)), reply.is_overdue

    async def unpin(self, address: str, holder: str) -> None:
        request = pb.PinRequest(volume=self._volume, holder=holder, release=True)
        await self._node(address).ask(request, pb.PinReply)

    def _node(self, address: str) -> StorageClient:
        return StorageClient(self._transport, address, CALL_TIMEOUT_S)


def _batches(segments: Sequence[AskedSegment]) -> list[Sequence[AskedSegment]]:
    return [segments[at : at + _SEGMENTS_PER_CALL] for at in range(0, len(segments), _SEGMENTS_PER_CALL)]
