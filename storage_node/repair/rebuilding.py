"""Rebuilds the corrupt layers of a segment, and keeps all others. That needs only the space of those layers.

    delta   is written again from a peer's log of its range
    image   is written again from the segment's older layers, if the history before its end is still retained

If that is impossible for one of them, a peer's layers replace all (copying.py).
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from clients.storage import StorageClient
from proto import storage_pb2 as pb
from runtime.logs import get_logger
from runtime.rpc.transport import Transport
from runtime.uninterrupted import to_the_end
from storage_node.compaction.image_writing import write_image
from storage_node.compaction.planning import Plan
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_file import BLOCKS_FORMAT, KIND_IMAGE
from storage_node.repair.layer_selection import current_layers
from storage_node.repair.transfer import Transfer
from storage_node.segment.chain import Chain
from storage_node.segment.memory_table import MemoryTable
from storage_node.store import layer_changes
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, LsnCollected, VolumeBusy, VolumeError
from volume.frame import read_header, split_frames
from volume.ids import Lsn
from volume.limits import MIB
from volume.quorum_set import Member
from volume.timeline import Timeline

events = get_logger("storage_node.copying")

_SYNC_BYTES: Final = 8 * MIB


class Rebuilder:
    """Finds and rebuilds the corrupt layers of this node's segments."""

    def __init__(self, host: SegmentHost, transfer: Transfer, transport: Transport) -> None:
        self.bytes_done = 0
        self._host = host
        self._transfer = transfer
        self._transport = transport
        self._suspects: dict[SegmentStore, list[LayerInfo]] = {}
        self._searched: set[SegmentStore] = set()
        """A repair that waits for a peer does not read the layers again."""

    def suspect(self, segment: SegmentStore, infos: Iterable[LayerInfo]) -> None:
        """Note the layers that a scrub has found corrupt, so that they need not be searched for."""
        self._suspects[segment] = list(infos)

    def forget(self, segment: SegmentStore) -> None:
        self._suspects.pop(segment, None)
        self._searched.discard(segment)

    async def rebuild(self, segment: SegmentStore) -> bool:
        """Make a corrupt segment healthy. Return False if it needs a peer's layers instead."""
        if segment.deferral or segment.layers.remote or segment in self._transfer.staged:
            return False
        if not segment.chain.timeline.counts(segment.flushed_lsn):
            return False  # the segment's SCL may have been derived from a corrupt layer
        try:
            corrupt = await self._find_corrupt(segment)
            if not corrupt or not all(_may_rebuild(segment, info) for info in corrupt):
                return False
            if self._is_shared(segment, corrupt):
                return False  # its forks cannot rebuild it, and share files again if all copy the same peer
            # A segment with missing layers cannot give up its history for a copy, so this check comes first.
            self._check_room(corrupt[0], sum(info.size_bytes for info in corrupt))
            await layer_changes.set_aside(segment, corrupt)
            for info in sorted(corrupt, key=lambda it: (it.lsn_to, it.kind == "image", -it.lsn_from)):
                self._check_room(info, info.size_bytes)
                await (self._rebuild_delta if info.kind == "delta" else self._rebuild_image)(segment, info)
        except (VolumeError, OSError) as error:
            events.info("segment.copy_failed", segment=str(segment.id), source="", reason=str(error))
            return False
        segment.condition.on_repaired()
        events.info("segment.mended", segment=str(segment.id), source="", layers=len(corrupt))
        return segment.failed is None

    def _is_shared(self, segment: SegmentStore, infos: Sequence[LayerInfo]) -> bool:
        others = (each for each in self._host.segments_in(segment.id.group) if each is not segment)
        return any(
            its.identity == info.identity
            for other in others
            for info in infos
            for its in (*other.layers.ending_at(info.lsn_to), *other.missing)
        )

    def _check_room(self, info: LayerInfo, size: int) -> None:
        if size > self._host.spare_bytes:
            raise VolumeBusy(f"rebuild layer {info.name}: the disk has no room for it")

    async def _find_corrupt(self, segment: SegmentStore) -> list[LayerInfo]:
        """Return the layers that are known to be corrupt. Without any, search for them."""
        readers = segment.layers.folder.readers
        suspects = [info for info in self._suspects.get(segment, ()) if info.name in readers]
        if not suspects and not segment.missing and segment not in self._searched:
            suspects = self._suspects[segment] = await self._search(segment)
            self._searched.add(segment)
        return list(dict.fromkeys([*segment.missing, *suspects]))

    async def _search(self, segment: SegmentStore) -> list[LayerInfo]:
        """Verify the current state, and if that is intact, the history up to its first corrupt layer."""
        current = current_layers(segment).layers
        if found := [info for info in current if not await self._is_intact(segment, info)]:
            return found
        searched = {info.name for info in current}
        for info in segment.layers.layers:
            if info.name not in searched and not await self._is_intact(segment, info):
                return [info]
        return []

    async def _is_intact(self, segment: SegmentStore, info: LayerInfo) -> bool:
        self.bytes_done += info.size_bytes
        with suppress(OSError):
            return await self._transfer.is_intact(segment.layers.folder.open_file(info.name), info.crc)
        return False

    async def _rebuild_delta(self, segment: SegmentStore, info: LayerInfo) -> None:
        for peer in segment.group_slot.peers:
            with suppress(VolumeError):
                log = await self._fetch_log(peer, segment, info)
                break
        else:
            raise LsnCollected(f"rebuild layer {info.name}: no peer sends its log")
        while log.index_some() < log.last_lsn:
            await asyncio.sleep(0)
        await to_the_end(layer_changes.put_back(segment, info, log))

    async def _fetch_log(self, peer: Member, segment: SegmentStore, info: LayerInfo) -> MemoryTable:
        """Return exactly the valid records of the delta's range. A chain checks that none is missing."""
        own, client = segment.chain, StorageClient(self._transport, peer.address)
        fetched, log = Chain(info.lsn_from), MemoryTable()
        while (before := fetched.scl) < info.lsn_to:
            ask = pb.GossipAsk(
                volume=segment.volume,
                group=segment.id.group,
                scl=before,
                timeline_epoch=fetched.timeline.epoch,
                membership_epoch=segment.group_slot.membership.epoch,
                no_frames=True,
                for_repair=True,
            )
            for answer in (await client.ask(pb.GossipRequest(ask=[ask]), pb.GossipReply)).answer:
                if answer.timeline and not log.frames:
                    fetched = Chain(before, timeline=Timeline.decode(answer.timeline))
                if not _agree(own.timeline, fetched.timeline, info):
                    break
                for header, frame in split_frames(answer.frames):
                    for each in fetched.offer(header, frame).chained:
                        log.add(each, read_header(each))
                self.bytes_done += len(answer.frames)
            if fetched.scl == before:
                raise LsnCollected(f"{peer.node} sends no log after lsn {before}")
        log = log.clipped(Timeline(own.timeline.epoch, ((info.lsn_to, Lsn(fetched.scl + 1)),)))
        if log.last_lsn != info.lsn_to:
            raise LsnCollected(f"{peer.node} has no record at lsn {info.lsn_to}")
        return log

    async def _rebuild_image(self, segment: SegmentStore, info: LayerInfo) -> None:
        layers, timeline = segment.layers, segment.chain.timeline
        seen = layers.seen_at(info.lsn_to, timeline)
        inputs = tuple(each for each in seen if segment.counted_end(each) > info.lsn_from)
        if not _fill(inputs, info, segment):
            raise CorruptPage(f"rebuild layer {info.name}: the other layers do not cover its range")
        wanted, synced = Plan("images", inputs, info.lsn_from, info.lsn_to), 0
        with layers.folder.new_layer(KIND_IMAGE, info.lsn_from, info.lsn_to, BLOCKS_FORMAT) as writer:
            for _ in write_image(writer, layers, wanted, timeline):
                await asyncio.sleep(0)
                if writer.file.size - synced >= _SYNC_BYTES:
                    synced = writer.file.size
                    self.bytes_done += _SYNC_BYTES
                    await writer.file.sync()
                    self._check_room(info, 0)  # the corrupt file may have been compressed
            await to_the_end(layer_changes.put_back(segment, info, writer))


def _may_rebuild(segment: SegmentStore, info: LayerInfo) -> bool:
    if not segment.chain.timeline.counts(info.lsn_to):
        return False
    if info.kind == "delta":
        return info.lsn_from >= segment.layers.inherited_end
    return info.lsn_to > segment.layers.retained_from


def _agree(own: Timeline, peers: Timeline, info: LayerInfo) -> bool:
    """Return whether the peer's timeline is no older, and the same LSNs of the layer are valid in both."""
    first = Lsn(info.lsn_from + 1)
    return peers.epoch >= own.epoch and peers.kept(first, info.lsn_to) == own.kept(first, info.lsn_to)


def _fill(inputs: Sequence[LayerInfo], image: LayerInfo, segment: SegmentStore) -> bool:
    """Return whether these layers, newest first, cover exactly the image's range without a gap."""
    reached = image.lsn_to
    for info in inputs:
        if segment.counted_end(info) < reached:
            return False
        reached = min(reached, info.lsn_from)
    return reached == image.lsn_from
