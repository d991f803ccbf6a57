"""Gossip: the nodes of a protection group send each other the log that they lack.

Four times a second, and less often while that yields nothing, a node asks one random peer about the segments that both
host. The request carries the node's SCLs. The reply carries log above them, a newer timeline, a newer membership or a
higher VDL. It omits log for segments to which a writer is streaming. While replies bring progress, the node asks again
immediately. Requests and replies also state which layer formats their sender can read (peer_formats.py).

If the peer's log begins above our SCL, the node copies the peer's layers (copying.py). It also copies layers to fill a
replacement and to repair corrupt layers. Copies run concurrently with gossip, from several peers at a time.
"""

import asyncio
import random
from typing import Final

from clients.storage import StorageClient
from proto import storage_pb2 as pb
from runtime.clock import until_tick
from runtime.logs import get_logger
from runtime.loops import Signal
from runtime.rpc.storage_messages import membership_message, membership_of
from runtime.rpc.transport import Transport
from storage_node.layers.layer_file import LAYER_FORMAT
from storage_node.repair.copying import Copier, pick_source
from storage_node.segment.condition import SegmentHealth
from storage_node.store import segment_reads
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import VolumeError
from volume.frame import split_frames
from volume.ids import GroupId, Lsn, VolumeId
from volume.limits import CALL_TIMEOUT_S, GOSSIP_REPLY_BYTES_MAX
from volume.quorum_set import Member
from volume.timeline import Timeline

events = get_logger("storage_node.gossip")

_EVERY_S: Final = 0.25
_QUIET_EVERY_S: Final = 4.0
"""The maximum interval between two requests, which is reached while replies bring nothing."""

_IDLE_EVERY_S: Final = 16.0
"""The maximum interval while no log arrives and all peers respond."""

_TIMEOUT_S: Final = 0.5
"""The initial timeout of a request. After it, another peer is asked, because a client may be waiting for the log."""

_UNRESPONSIVE_SHARE: Final = 0.2
"""The share of rounds in which peers that did not respond the last time may be asked again."""

_ASKS_MAX: Final = 64
_ROUNDS_MAX: Final = 1000
_COPIES_MAX: Final = 2
"""How many segments of a node may copy layers at the same time."""

_COPY_EVERY_S: Final = 0.2
_QUIET_COPY_EVERY_S: Final = 1.0


class Gossip:
    """A node's side of the gossip protocol. It also schedules the copying of layers from peers."""

    def __init__(self, host: SegmentHost, transport: Transport, rng: random.Random) -> None:
        self._host = host
        self._transport = transport
        self._rng = rng
        self._wake = Signal()
        self._made_progress = True
        """True if the last round has made progress."""
        self._timeout_s = _TIMEOUT_S
        """The current timeout. It grows while no peer responds in time, since all of them may be busy."""
        self._unresponsive: set[tuple[str, str]] = set()
        """The peers that did not respond the last time."""
        self._copying: dict[SegmentStore, asyncio.Task[None]] = {}
        self._filled: set[SegmentStore] = set()
        """The segments that already have a peer's layers. Gossip brings the remaining log."""
        self._tried: set[SegmentStore] = set()
        """The segments for which a copy was started before."""
        self.copier = Copier(host, transport)

    def now(self) -> None:
        """Start a round immediately, because a client is waiting for the log."""
        self._wake.set()

    async def run(self) -> None:
        every_s = _EVERY_S
        while True:
            longest_s = _IDLE_EVERY_S if self._host.is_idle and not self._unresponsive else _QUIET_EVERY_S
            every_s = _EVERY_S if self._expects_progress() else min(2 * every_s, longest_s)
            await self._wake.wait(every_s * self._rng.uniform(0.5, 1.5))
            peers = sorted({peer for s in self._host.segments.values() for peer in _nodes_of(s)})
            if peers:
                await self._exchange_with(*self._choose(peers))

    def _choose(self, peers: list[tuple[str, str]]) -> tuple[str, str]:
        """Choose a peer, usually one that responded last time: asking a failed zone wastes time while a client may be
        waiting.

        Peers whose formats are unknown come first.
        """
        answering = [peer for peer in peers if peer not in self._unresponsive]
        answering = [peer for peer in answering if not self._host.formats.has_heard(peer[0])] or answering
        return self._rng.choice(
            answering if answering and self._rng.random() > _UNRESPONSIVE_SHARE else peers
        )

    def _expects_progress(self) -> bool:
        """Return whether the last round has made progress, or something is known to be missing."""
        return self._made_progress or self.lacks_log()

    def lacks_log(self) -> bool:
        """Return whether some segment has a gap in its log, or corrupt layers."""
        return any(s.chain.has_gap or _is_corrupt(s) for s in self._host.segments.values())

    async def run_copies(self) -> None:
        """Fill replacements and repair corrupt segments, until cancelled."""
        try:
            while True:
                if self._copying or any(map(self._needs_layers, self._host.segments.values())):
                    await asyncio.sleep(_COPY_EVERY_S * self._rng.uniform(0.5, 1.5))
                else:
                    await asyncio.sleep(until_tick(_QUIET_COPY_EVERY_S * (2 if self._host.is_idle else 1)))
                for segment in filter(self._needs_layers, self._host.segments.values()):
                    self._begin_copy(segment)
        finally:
            for task in self._copying.values():
                task.cancel()
            await asyncio.gather(*self._copying.values(), return_exceptions=True)

    def _needs_layers(self, segment: SegmentStore) -> bool:
        """Return whether the segment must be filled or repaired."""
        fills = segment.group_slot.filling and segment.failed is None and segment not in self._filled
        return fills or _is_corrupt(segment)

    def _begin_copy(self, segment: SegmentStore, source: Member | None = None) -> None:
        """Start to copy layers from `source`, or from some voting peer, unless too many copies are in progress."""
        # Only one copy runs for each group: volumes may share layers, and the next volume can then link what was copied
        # for the first.
        groups = {other.id.group for other in self._copying}
        if len(groups) >= _COPIES_MAX or segment.id.group in groups:
            return
        if source is None:
            # The first peer is the same for all volumes, so that a fork's peer shares files with its source's peer.
            same = random.Random(f"{segment.group_slot.node} {segment.id.group}")
            source = pick_source(segment, self._rng if segment in self._tried else same)
            self._tried.add(segment)
        if source is not None:
            self._copying[segment] = asyncio.create_task(self._copy(source, segment))

    async def _copy(self, source: Member, segment: SegmentStore) -> None:
        try:
            if _is_corrupt(segment):
                taken = await self.copier.repair(source, segment)
            else:
                taken = await self.copier.copy(source, segment)
                self._filled.add(segment)  # if the peer has no layers that we lack, its log is enough
            if taken:
                await self._host.sync_segments([segment])
                self._host.notify_watchers(segment)
            self.now()  # fetch the log that follows the layers
        except VolumeError as error:
            events.info("segment.copy_failed", segment=str(segment.id), source=source.node, reason=str(error))
        except OSError as error:
            events.error("gossip.disk_failed", source=source.node, reason=str(error))
        finally:
            self._copying.pop(segment, None)

    async def forget(self, segment: SegmentStore) -> None:
        """Stop copying layers for a segment that is being removed, since a new segment may soon use its directory."""
        self._filled.discard(segment)
        self._tried.discard(segment)
        copying = self._copying.pop(segment, None)
        if copying is not None:
            copying.cancel()
            await asyncio.gather(copying, return_exceptions=True)

    def _waits_for_layers(self, segment: SegmentStore) -> bool:
        """Return whether the segment needs a peer's layers before log is useful to it."""
        return segment in self._copying or (segment.group_slot.filling and segment not in self._filled)

    async def _exchange_with(self, node: str, address: str) -> None:
        self._made_progress = False
        for _ in range(_ROUNDS_MAX):
            shared = [s for s in self._host.segments.values() if (node, address) in _nodes_of(s)]
            self._rng.shuffle(shared)
            try:
                gained = await self._ask(node, address, _most_urgent(shared))
                self._unresponsive.discard((node, address))
                if not gained:
                    return
                self._made_progress = True
            except VolumeError:
                self._unresponsive.add((node, address))
                return  # the next round asks another peer
            except OSError as error:
                events.error("gossip.disk_failed", source=address, reason=str(error))
                return

    async def _ask(self, node: str, address: str, segments: list[SegmentStore]) -> bool:
        """Ask the peer once, and apply its reply. Return True if that made progress, and the peer
        has more log that we need."""
        asks = [
            pb.GossipAsk(
                volume=segment.volume,
                group=segment.id.group,
                scl=segment.chain.scl,
                timeline_epoch=segment.chain.timeline.epoch,
                known_vdl=segment.chain.known_vdl,
                membership_epoch=segment.group_slot.membership.epoch,
                no_frames=self._host.is_streaming(segment),
            )
            for segment in segments
            if segment.failed is None
            and not segment.group_slot.removed
            and not self._waits_for_layers(segment)
        ]
        if not asks and self._host.formats.has_heard(node):
            return False
        request = pb.GossipRequest(ask=asks, node=self._host.id, layer_format=LAYER_FORMAT)
        reply = await self._call(address, request)
        self._made_progress |= not self._host.formats.has_heard(node)
        self._host.formats.hear(node, reply.layer_format)
        wanted = {(ask.volume, ask.group) for ask in asks if not ask.no_frames}
        gained = lacks = False
        for answer in reply.answer:
            segment = self._host.segments.get((VolumeId(answer.volume), GroupId(answer.group)))
            if segment is None:
                continue  # it was dropped meanwhile
            gained |= await self._take(address, segment, answer)
            lacks |= answer.scl > segment.chain.scl and segment.key in wanted
        return gained and lacks

    async def _call(self, address: str, request: pb.GossipRequest) -> pb.GossipReply:
        timeout_s = self._timeout_s
        self._timeout_s = min(2 * timeout_s, CALL_TIMEOUT_S)
        reply = await StorageClient(self._transport, address, timeout_s).ask(request, pb.GossipReply)
        self._timeout_s = max(timeout_s / 2, _TIMEOUT_S)
        return reply

    async def _take(self, address: str, segment: SegmentStore, answer: pb.GossipAnswer) -> bool:
        """Apply the reply for one segment. Return True if its log has advanced the SCL."""
        before = segment.chain.scl
        if answer.membership.epoch > segment.group_slot.membership.epoch:
            told = answer.membership
            newer = membership_of(told.epoch, told.member, f"gossip of {segment.id}")
            await self._host.join(segment, newer, segment.chain.promised)
            if segment.group_slot.removed:
                return False
        if answer.timeline:
            await segment.install(Timeline.decode(answer.timeline), Lsn(answer.known_vdl))
        segment.on_peer_status(Lsn(answer.known_vdl))
        if answer.log_start > segment.chain.scl:
            peers = (peer for peer in segment.group_slot.peers if peer.address == address)
            self._begin_copy(segment, next(peers, None))
        elif answer.frames:
            await self._host.take_from_peer(segment, split_frames(answer.frames))
        return bool(answer.frames) and segment.chain.scl > before

    def on_peer_request(self, node: str, layer_format: int) -> None:
        """Learn a peer's format from its request. A peer that started after us counts as
        unresponsive, so we rarely ask it."""
        if any(peer.node == node for s in self._host.segments.values() for peer in s.group_slot.peers):
            self._host.formats.hear(node, layer_format)

    def answer(self, asks: "list[pb.GossipAsk]") -> pb.GossipReply:
        """Answer a peer's request. The first segments get as much log as fits into the reply, and
        the others only our SCLs."""
        reply = pb.GossipReply(layer_format=LAYER_FORMAT)
        room = GOSSIP_REPLY_BYTES_MAX
        for ask in asks:
            segment = self._host.segments.get((VolumeId(ask.volume), GroupId(ask.group)))
            if segment is None or segment.failed is not None or segment.group_slot.removed:
                continue
            chain = segment.chain
            answer = reply.answer.add(
                volume=ask.volume, group=ask.group, scl=chain.durable_scl, known_vdl=chain.known_vdl
            )
            if ask.for_backup:
                answer.flushed_lsn = segment.flushed_lsn
            if segment.group_slot.membership.epoch > ask.membership_epoch:
                answer.membership.CopyFrom(
                    membership_message(segment.volume, segment.id.group, segment.group_slot.membership)
                )
            if chain.timeline.epoch > ask.timeline_epoch:
                answer.timeline = chain.timeline.encode()
            if ask.timeline_epoch <= chain.timeline.epoch:
                segment.on_peer_status(Lsn(ask.known_vdl))
            if room > 0 and not ask.no_frames and (chain.scl > ask.scl or chain.has_gap):
                answer.frames, answer.log_start = segment_reads.frames_after(segment, Lsn(ask.scl), room)
                room -= len(answer.frames)
        return reply


def _most_urgent(segments: list[SegmentStore]) -> list[SegmentStore]:
    """Choose the segments of one request. Up to half are those that are known to lack log, which a client may wait for."""
    if len(segments) <= _ASKS_MAX:
        return segments
    behind = [s for s in segments if s.chain.has_gap or s.chain.scl < s.wanted_scl or s.group_slot.filling]
    return list(dict.fromkeys([*behind[: _ASKS_MAX // 2], *segments[:_ASKS_MAX]]))[:_ASKS_MAX]


def _is_corrupt(segment: SegmentStore) -> bool:
    return segment.condition.health is SegmentHealth.CORRUPT


def _nodes_of(segment: SegmentStore) -> list[tuple[str, str]]:
    return (
        [(peer.node, peer.address) for peer in segment.group_slot.peers]
        if not segment.group_slot.removed
        else []
    )
