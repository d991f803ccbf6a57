"""The control plane's RPCs about many segments of one volume on one node: to search, create or drop them.

A single segment is created with the request for one segment, which costs the same.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from clients.service import Reply
from control_plane.probes.request_queues import IN_FLIGHT_MAX
from control_plane.probes.rpc_clients import RpcClients, lookup_of, member_messages, origin_message
from control_plane.state.models.core import Group, Node, NodeId, PlacedVolume, SlotHolder
from control_plane.state.volumes.fork_points import Bound, CommitLookup
from proto import storage_pb2 as pb
from runtime.loops import for_each
from runtime.rpc.storage_messages import tail_of
from runtime.system.memory import collector_paused
from volume.errors import DeadlineExceeded, InvalidRequest, PeerUnavailable, VolumeError
from volume.ids import LSN_ZERO, GroupId, Lsn, VolumeId
from volume.recovery import SegmentTail
from volume.redo_record import NO_COMMIT
from volume.timeline import Timeline

_CREATED_PER_CALL: Final = 512
"""This bounds the time for which a request occupies the node, and the size of the file that lists its segments."""

OnCreated = Callable[[Sequence[GroupId], VolumeError | None], None]
"""Receives groups whose segments the node has confirmed, or else has not created because of the error."""


class SegmentBatches:
    """The client for the segments of one volume on one node."""

    def __init__(
        self,
        clients: RpcClients,
        volume: VolumeId,
        node: Node,
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        self._clients = clients
        self._volume = volume
        self._node = node
        self._on_progress = on_progress

    async def tails(self, groups: Sequence[GroupId]) -> dict[GroupId, SegmentTail]:
        """Return the log tails of the segments that answer, for `end_of_log`. Raises VolumeError."""
        found: dict[GroupId, SegmentTail] = {}
        while groups:
            reply = await self._ask(pb.TellTailsRequest(volume=self._volume, group=groups), pb.TellTailsReply)
            vdl, timeline = Lsn(reply.known_vdl), Timeline.decode(reply.timeline)
            with collector_paused():
                for group, slot, scl in _rows(reply.group, reply.slot, reply.scl):
                    found[group] = SegmentTail(group, slot, scl, vdl, timeline)
            for group, each in _rows(reply.active_group, reply.active):
                found[group] = tail_of(group, each.slot, each.tail)
            groups = list(map(GroupId, reply.left))
        return found

    async def commits(
        self, groups: Sequence[GroupId], bound: Bound, timeline: Timeline
    ) -> dict[GroupId, CommitLookup]:
        """Search the segments for the last commit within the bound. Raises VolumeError.

        A segment reports no commit if another one has a newer commit than it can have.
        """
        search = pb.LookBackRequest(
            volume=self._volume,
            lsn=bound.lsn,
            time_us=bound.time_us,
            timeline=timeline.encode(),
            wants_next=bound.wants_next,
        )
        found: dict[GroupId, CommitLookup] = {}
        epoch = timeline.epoch
        while groups:
            reply = await self._ask(pb.LookBackAllRequest(search=search, group=groups), pb.LookBackAllReply)
            with collector_paused():
                for group, slot, scl, promised, retained in _rows(
                    reply.group, reply.slot, reply.scl, reply.promised, reply.retained
                ):
                    found[group] = CommitLookup(
                        slot, scl, epoch, promised, NO_COMMIT, scl, retained, 0, LSN_ZERO
                    )
            for group, each in _rows(reply.searched_group, reply.searched):
                found[group] = lookup_of(each)
            groups = list(map(GroupId, reply.left))
        return found

    async def create(
        self,
        volume: PlacedVolume,
        members: Mapping[GroupId, SlotHolder],
        nodes: Mapping[NodeId, Node],
        on_created: OnCreated,
    ) -> None:
        """Create these members' segments. Idempotent."""

        left = set(members)
        for batch in _batches([volume.groups[id] for id, member in members.items() if not member.filling]):
            try:
                reply = await self._ask(self._create_request(volume, batch, nodes), pb.CreateAllReply)
            except VolumeError as error:
                return on_created(sorted(left), error)
            if created := sorted(left.intersection(reply.created)):
                left.difference_update(created)
                on_created(created, None)
        created_count, silent_at = 0, -1

        async def create_one(group: GroupId) -> None:
            """Nothing more is requested once the node is unreachable or silent."""
            nonlocal created_count, silent_at
            if (count_before := created_count) == silent_at:
                return
            try:
                await self._clients.create_segment(volume, volume.groups[group], members[group], nodes)
            except VolumeError as error:
                if isinstance(error, PeerUnavailable | DeadlineExceeded) and created_count == count_before:
                    silent_at = count_before
                return on_created([group], error)
            created_count += 1
            on_created([group], None)
            self._on_progress()

        await for_each(sorted(left), create_one, IN_FLIGHT_MAX)

    def _create_request(
        self, volume: PlacedVolume, groups: Sequence[Group], nodes: Mapping[NodeId, Node]
    ) -> pb.CreateAllRequest:
        request = pb.CreateAllRequest(
            volume=volume.id,
            node=self._node.id,
            origin=origin_message(volume, groups[0]),
            group=[each.id for each in groups],
            end=[each.inherited_end or 0 for each in groups],
            encrypted=volume.encrypted,
        )
        indexes: dict[object, int] = {}
        for group in groups:
            index = indexes.setdefault((group.membership_epoch, id(group.members)), len(indexes))
            if index == len(request.membership):
                request.membership.add(epoch=group.membership_epoch, member=member_messages(group, nodes))
            request.membership_index.append(index)
        return request

    async def drop_volume(self) -> None:
        """Drop many or all segments of a deleted volume."""
        await self._ask(pb.DropVolumeRequest(volume=self._volume), pb.DropVolumeReply)

    async def _ask(self, request: Message, reply: type[Reply]) -> Reply:
        answer = await self._clients.ask_node(self._node.address, request, reply)
        self._on_progress()
        return answer


def _batches(groups: Sequence[Group]) -> Iterator[Sequence[Group]]:
    """Yield batches of several groups. Either all groups of a batch are inherited from a source, or none."""
    for is_empty in (False, True):
        alike = [each for each in groups if (each.inherited_end is None) is is_empty]
        for at in range(0, len(alike) - 1, _CREATED_PER_CALL):
            yield alike[at : at + _CREATED_PER_CALL]


def _rows(*columns: Sequence[Any]) -> Iterable[tuple[Any, ...]]:
    if len(set(map(len, columns))) > 1:
        raise InvalidRequest("read a reply about segments: its lists differ in length")
    return zip(*(column[:] for column in columns), strict=True)
