"""Replaces a segment's layers with copies of a peer's layers.

Copying fills a replacement, repairs corrupt layers, and catches up a segment whose peers no longer have the log that it
lacks. While the node serves clients, copying sleeps for most of the time. If another segment of this node has the same
layer, its file is hard-linked instead of copied, so forks share files with their source on a new disk, too.
"""

import asyncio
import random
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from clients.storage import StorageClient
from proto import storage_pb2 as pb
from runtime.files.disk import File, UncachedFile
from runtime.logs import get_logger
from runtime.rpc.transport import Stream, Transport
from storage_node.layers.coverage import Coverage, Identity, LayerInfo
from storage_node.layers.layer_directory import LayerAttributes, LayerDirectory
from storage_node.layers.layer_file import LAYER_FORMAT
from storage_node.store import layer_changes
from storage_node.store.disk_share import COPY_SHARE
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, DeadlineExceeded, PeerUnavailable, VolumeBusy, VolumeError
from volume.ids import LSN_ZERO, Lsn
from volume.limits import CALL_TIMEOUT_S, LAYER_CHUNK_BYTES, MIB
from volume.page import extend_checksum
from volume.quorum_set import Member
from volume.timeline import Timeline

events = get_logger("storage_node.copying")

_LIST_S: Final = 20.0
"""The timeout for listing layers. The peer may have to flush a layer first."""

_SLEEP_FACTOR: Final = 7
"""While clients are served, copying sleeps seven times as long as it works."""

_SYNC_BYTES: Final = 2 * MIB
"""While clients are served, a layer is synced at this interval: one sync of the whole layer would
delay the hot log's syncs."""

_SYNC_AHEAD_BYTES: Final = 32 * MIB
"""While no client is served, a layer is synced at this larger interval, concurrently with receiving the next part."""


@dataclass(slots=True)
class CopyProgress:
    """The progress of copying a peer's layers."""

    source: str
    bytes_total: int
    started_s: float
    bytes_done: int = 0
    bytes_per_s: int = 0
    throttled_s: float = 0.0


class Copier:
    """Copies layers from peers to the segments of this node, throttled while clients are served."""

    def __init__(self, host: SegmentHost, transport: Transport) -> None:
        self._host = host
        self._transport = transport
        self._served_before = 0
        self._busy = False
        self.progress: dict[SegmentStore, CopyProgress] = {}
        """The copies in progress. The disk needs space for all of them together."""

    async def copy(self, source: Member, segment: SegmentStore) -> bool:
        """Replace the segment's layers with the peer's, if those are further ahead. Return False if they are not."""
        listed = await self._list(source, segment, LSN_ZERO)
        coverage = _coverage_of(listed)
        await segment.install(coverage.timeline, coverage.known_vdl)
        if coverage.timeline.epoch != segment.chain.timeline.epoch or coverage.complete <= segment.chain.scl:
            segment.on_copy_planned(fits=True)
            return False
        copied = await self._copy_all(source, segment, listed)
        return await layer_changes.adopt(segment, copied, coverage)

    async def repair(self, source: Member, segment: SegmentStore) -> bool:
        """Replace corrupt layers with the peer's, which must cover at least as much log. Return False if they do not."""
        listed = await self._list(source, segment, segment.flushed_lsn)
        coverage = _coverage_of(listed)
        if not coverage.covers(segment.flushed_lsn):
            return False  # another peer may be further ahead, or this one may catch up
        copied = await self._copy_all(source, segment, listed)
        if not await layer_changes.repair(segment, copied, coverage):
            return False
        events.info("segment.mended", segment=str(segment.id), source=source.node, layers=len(copied))
        return True

    async def copy_one(self, source: Member, segment: SegmentStore, info: LayerInfo, file: File) -> None:
        """Copy a layer that the peer has on its own disk, under the same name."""
        stream = StorageClient(self._transport, source.address).open_stream(pb.CopyLayerRequest)
        layer = pb.Layer(name=info.name, size=info.size_bytes, crc=info.crc)
        try:
            await self._copy_layer(
                stream, segment, layer, file, CopyProgress(source.node, 0, 0.0), only_local=True
            )
        finally:
            stream.cancel()

    async def count_serving_copies(self, segment: SegmentStore) -> int:
        """Count the other slots of the group in which a voting member is serving."""

        async def serves(peer: Member) -> bool:
            client = StorageClient(self._transport, peer.address)
            try:
                status = await client.ask(pb.NodeStatusRequest(), pb.NodeStatusReply)
            except VolumeError:
                return False
            return any(
                (each.volume, each.group, each.slot) == (segment.volume, segment.id.group, peer.slot)
                and each.state in (pb.SegmentStatus.OK, pb.SegmentStatus.BEHIND)
                for each in status.segment
            )

        others = [
            peer for peer in segment.group_slot.peers if not peer.filling and peer.slot != segment.id.slot
        ]
        return sum(await asyncio.gather(*map(serves, others)))

    async def _list(self, source: Member, segment: SegmentStore, up_to: Lsn) -> pb.ListLayersReply:
        request = pb.ListLayersRequest(
            volume=segment.volume, group=segment.id.group, up_to=up_to, layer_format=LAYER_FORMAT
        )
        return await StorageClient(self._transport, source.address, _LIST_S).ask(request, pb.ListLayersReply)

    async def _copy_all(
        self, source: Member, segment: SegmentStore, listed: pb.ListLayersReply
    ) -> dict[str, LayerAttributes]:
        """Copy or link the listed layers, each under a new name, and return these names.

        If one layer cannot be copied, the others are removed again.
        """
        if segment.deferral is not None:
            await segment.deferral.materialize()  # which clears the directory
        now = asyncio.get_running_loop().time()
        here = self._host.local_layers(segment.id.group)
        missing = (layer.size for layer in listed.layer if _identity(layer) not in here)
        progress = CopyProgress(source.node, sum(missing), now)
        stream = StorageClient(self._transport, source.address).open_stream(pb.CopyLayerRequest)
        self.progress[segment] = progress
        segment.condition.wake()
        copied: dict[str, LayerAttributes] = {}
        syncing: asyncio.Task[None] | None = None
        try:
            # Layers that the peer must send come first, because the peer retains the listed files only for a limited
            # time.
            for layer in sorted(listed.layer, key=lambda layer: _identity(layer) in here):
                wanted = sum(each.bytes_total - each.bytes_done for each in self.progress.values())
                segment.on_copy_planned(fits=wanted <= self._host.spare_bytes)
                if segment.lacks_room:
                    raise VolumeBusy(
                        f"copy {progress.bytes_total} bytes of {segment.id}: the disk has no room for them"
                    )
                name = segment.layers.folder.new_name("copied", Lsn(0), Lsn(0))
                copied[name] = _attributes_of(layer)
                if await self._link(segment, name, layer, here):
                    continue
                file = segment.layers.folder.create(name)
                try:
                    await self._copy_layer(stream, segment, layer, file, progress)
                    # The disk syncs one layer while the next one arrives.
                    if syncing is not None:
                        await syncing
                except BaseException:
                    file.close()
                    raise
                syncing = asyncio.create_task(self._sync(file))
            if syncing is not None:
                await syncing
        except (VolumeError, OSError, asyncio.CancelledError):
            if syncing is not None:
                await asyncio.gather(syncing, return_exceptions=True)
            segment.layers.folder.retire(copied)
            raise
        finally:
            stream.cancel()
            del self.progress[segment]
        events.info(
            "segment.layers_copied",
            segment=str(segment.id),
            source=source.node,
            layers=len(copied),
            bytes=progress.bytes_done,
            seconds=round(asyncio.get_running_loop().time() - now, 3),
            throttled_s=round(progress.throttled_s, 3),
        )
        return copied

    async def _link(
        self,
        segment: SegmentStore,
        name: str,
        layer: pb.Layer,
        here: Mapping[Identity, tuple[LayerDirectory, str]],
    ) -> bool:
        """Link the layer if this node already has an intact file of it. Return False if the layer must be copied."""
        if _identity(layer) not in here:
            return False
        try:
            segment.layers.folder.link(*here[_identity(layer)], name)
        except OSError:
            return False  # the file was removed meanwhile
        with suppress(OSError):  # an unreadable file counts as corrupt
            if await self._is_intact(segment.layers.folder.open_file(name), layer.crc):
                return True
        segment.layers.folder.retire([name])
        return False

    async def _is_intact(self, file: File, crc: int) -> bool:
        """Read the file from the disk, bypassing the page cache, and verify its checksum."""
        loop, found, on_disk = asyncio.get_running_loop(), 0, UncachedFile(file)
        try:
            for offset in range(0, file.size, LAYER_CHUNK_BYTES):
                began = loop.time()
                if self._host.disk_share.is_contended:
                    chunk = await file.read_direct(offset, LAYER_CHUNK_BYTES)
                else:
                    chunk = on_disk.read(offset, LAYER_CHUNK_BYTES)
                found = extend_checksum(found, chunk)
                await self.throttle(loop.time() - began, len(chunk))
        finally:
            file.close()
        return found == crc

    async def _copy_layer(
        self,
        stream: Stream,
        segment: SegmentStore,
        layer: pb.Layer,
        file: File,
        fill: CopyProgress,
        *,
        only_local: bool = False,
    ) -> None:
        """Copy one layer. Raises CorruptPage if its checksum differs, so that corruption does not spread."""
        request = pb.CopyLayerRequest(
            volume=segment.volume, group=segment.id.group, name=layer.name, only_local=only_local
        )
        loop = asyncio.get_running_loop()
        crc = 0
        syncer = _IncrementalSync(file)
        try:
            await stream.send(request.SerializeToString())
            while file.size < layer.size:
                began = loop.time()
                async with asyncio.timeout(CALL_TIMEOUT_S):
                    chunk = await stream.receive()
                if not chunk:
                    raise PeerUnavailable(f"copy layer {layer.name}: it ends at byte {file.size}")
                file.append(chunk)
                crc = extend_checksum(crc, chunk)
                fill.bytes_done += len(chunk)
                await syncer.sync_if_due(served=self._busy)
                fill.bytes_per_s = round(fill.bytes_done / max(loop.time() - fill.started_s, 0.001))
                fill.throttled_s += await self.throttle(loop.time() - began, len(chunk))
        except TimeoutError:
            raise DeadlineExceeded(
                f"copy layer {layer.name}: nothing came for {CALL_TIMEOUT_S:.0f} s"
            ) from None
        finally:
            await syncer.wait_for_sync()
        if crc != layer.crc or file.size != layer.size:
            raise CorruptPage(f"copy layer {layer.name} of {segment.id}: checksum differs")

    async def _sync(self, file: File) -> None:
        try:
            await file.sync()
        finally:
            file.close()

    async def throttle(self, worked_s: float, size: int = LAYER_CHUNK_BYTES) -> float:
        """Sleep while clients are being served, and return for how long. This node and the peer may share a machine."""
        served = self._host.served
        self._busy, self._served_before = served != self._served_before, served
        if self._host.disk_share.is_contended:
            return await self._host.disk_share.give_way(size, COPY_SHARE)
        sleep_s = _SLEEP_FACTOR * worked_s if self._busy else 0.0
        await asyncio.sleep(sleep_s)
        return sleep_s


def _identity(layer: pb.Layer) -> Identity:
    return layer.kind, Lsn(layer.lsn_from), Lsn(layer.lsn_to), layer.size, layer.crc


def _attributes_of(layer: pb.Layer) -> LayerAttributes:
    return LayerAttributes(layer.crc, Lsn(layer.commit_lsn), layer.commit_us, layer.emptied)


def _coverage_of(listed: pb.ListLayersReply) -> Coverage:
    return Coverage(
        Lsn(listed.complete_lsn),
        Timeline.decode(listed.timeline),
        Lsn(listed.known_vdl),
        Lsn(listed.retained_from),
        frozenset(map(Lsn, listed.kept_point)),
        Lsn(listed.inherited_end),
    )


class _IncrementalSync:
    """Syncs a growing file incrementally: while the next part arrives, or, if clients are being served, before it."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._synced = 0
        self._syncing: asyncio.Future[None] | None = None

    async def sync_if_due(self, *, served: bool) -> None:
        """Start a sync if enough was appended. Raises OSError, also if an earlier sync has failed."""
        if self._file.size - self._synced < (_SYNC_BYTES if served else _SYNC_AHEAD_BYTES):
            return
        await self.wait_for_sync()
        self._synced = self._file.size
        self._syncing = asyncio.ensure_future(self._file.sync())
        if served:
            await self.wait_for_sync()

    async def wait_for_sync(self) -> None:
        """Wait for a sync in progress, so that the file can be closed. Raises OSError."""
        if self._syncing is not None:
            await asyncio.wait([self._syncing])
            syncing, self._syncing = self._syncing, None
            syncing.result()


def pick_source(segment: SegmentStore, rng: random.Random) -> Member | None:
    """Return a random voting peer, or None if there is none. Peers in our own zone are twice as likely."""
    own = segment.group_slot.membership.of(segment.group_slot.node)
    voters = [member for member in segment.group_slot.peers if not member.filling]
    if not voters:
        return None
    weights = [2 if own is not None and member.az == own.az else 1 for member in voters]
    return rng.choices(voters, weights)[0]
