"""Decides when a segment may vote before it has the group's history.

Such a segment has the layers that garbage collection would have left without a retention window, so it answers nothing
wrongly. Its manifest records that it lacks history, and copy_scheduler.py copies that in the background.

A segment may go without history only if a read quorum of the other slots has it. If the member that it replaces still
serves, a write quorum must have it, because forks need that many. Otherwise the segment copies everything first.
"""

import asyncio
from collections.abc import Hashable
from contextlib import suppress
from typing import Final

from clients.storage import StorageClient
from proto import storage_pb2 as pb
from runtime.clock import Clock
from runtime.loops import cancel_and_wait
from runtime.rpc.transport import Transport
from storage_node.segment.group_slot import GroupMembership
from storage_node.store.segment_store import SegmentStore
from volume.errors import VolumeError
from volume.quorum import READ_QUORUM, WRITE_QUORUM
from volume.quorum_set import Member

_ASK_S: Final = 1.0

_REFUSE_S: Final = 10.0
"""For this long, a peer has to look for history elsewhere."""

_FORGET_S: Final = 60.0
_REFUSALS_MAX: Final = 4096


async def peers_with_history(transport: Transport, segment: SegmentStore) -> list[Member]:
    """Return the voters that serve and lack no history. It stops asking once a write quorum of other slots does."""
    ask = pb.GossipAsk(
        volume=segment.volume,
        group=segment.id.group,
        timeline_epoch=segment.chain.timeline.epoch,
        membership_epoch=segment.group_slot.membership.epoch,
        no_frames=True,
    )
    found: list[Member] = []

    async def hear(peer: Member) -> None:
        with suppress(VolumeError):
            client = StorageClient(transport, peer.address, _ASK_S)
            reply = await client.ask(pb.GossipRequest(ask=[ask]), pb.GossipReply)
            found.extend(peer for answer in reply.answer if not answer.lacks_history)

    asked = [asyncio.create_task(hear(peer)) for peer in segment.group_slot.peers if not peer.filling]
    try:
        waiting = set(asked)
        while waiting and segment.group_slot.other_votes(found) < WRITE_QUORUM:
            _, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_and_wait(*asked)
    return sorted(found, key=lambda peer: peer.slot)


def may_defer_history(own: GroupMembership, holders: list[Member]) -> bool:
    """Return whether the segment may vote without history, which these peers have."""
    replaces_a_holder = any(own.id.slot in peer.slots for peer in holders)
    return own.other_votes(holders) >= (WRITE_QUORUM if replaces_a_holder else READ_QUORUM)


class HistoryRefusals:
    """The requests that segments refuse because they lack history which other members have.

    A request that is repeated for long is served as if the history were collected: the other members may be lost, and
    the requester may be needed for a write quorum.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._refused: dict[Hashable, tuple[float, float]] = {}
        """When each request came first and last."""

    def refuses(self, segment: SegmentStore, request: Hashable) -> bool:
        if not segment.lacks_history:
            return False
        now_s, key = self._clock.monotonic(), (segment.key, request)
        first_s, last_s = self._refused.pop(key, (now_s, now_s))
        first_s = now_s if now_s - last_s > _FORGET_S else first_s
        self._refused[key] = first_s, now_s
        if len(self._refused) > _REFUSALS_MAX:
            del self._refused[next(iter(self._refused))]
        return now_s - first_s < _REFUSE_S
