"""Downloads the files of remote layers (layers/remote.py) to this node, one at a time, in the background.

Each slot starts at a different layer, and tries its peers before the backup, so the backup rarely sends a layer six
times.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

from backup.contents import PART_BYTES
from runtime.files.disk import File
from runtime.logs import get_logger
from runtime.loops import Signal
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.remote import RemoteLayer
from storage_node.mixed_disk import disk_of
from storage_node.repair.copying import Copier
from storage_node.restore.backup_reads import BackupReads
from storage_node.restore.restoring import Restorer
from storage_node.store import layer_changes
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import ArchiveDamaged, DeadlineExceeded, SegmentFailed, VolumeBusy, VolumeError
from volume.page import extend_checksum
from volume.quorum import COPIES

events = get_logger("storage_node.fetching")

_INCOMING: Final = "incoming/layer"
_OPENING_S: Final = 5.0
"""The delay before fetching, which gives priority to the writer's startup."""

_RETRY_S_MAX: Final = 60.0
_STEP_BYTES: Final = PART_BYTES // 4


class LayerFetcher:
    """The background task that replaces the remote layers of restored segments with local files."""

    def __init__(
        self, host: SegmentHost, reads: BackupReads, restorer: Restorer, copier: Copier, rng: random.Random
    ) -> None:
        self.problems: dict[SegmentStore, VolumeError] = {}
        self._host = host
        self._reads = reads
        self._restorer = restorer
        self._copier = copier
        self._rng = rng
        self._wanted = Signal()
        self._incoming: dict[SegmentStore, File] = {}
        self._unresponsive: set[str] = set()
        """The peers that have timed out, and are not asked again in this round."""

    def wake(self) -> None:
        self._wanted.set()

    def bytes_left(self, segment: SegmentStore) -> int:
        """Return the bytes that remain to be fetched. This is 0 only when the segment no longer needs the backup."""
        total = sum(file.size for file in segment.layers.remote.values())
        return max(1, total - self._incoming[segment].size) if segment in self._incoming else total

    async def run(self) -> None:
        while await self._wanted.wait():
            pause_s = _OPENING_S
            while self._waiting() or not self._restorer.is_idle:
                await asyncio.sleep(pause_s * self._rng.uniform(0.8, 1.2))
                self._unresponsive.clear()
                for segment in self._waiting():
                    await self._fetch_all(segment)
                pause_s = min(2 * pause_s, _RETRY_S_MAX) if self.problems else _OPENING_S
            self.problems.clear()
            self._reads.free_memory()
            with suppress(VolumeError):
                self._reads.keyring.keep_only(())

    def _waiting(self) -> list[SegmentStore]:
        return [segment for segment in self._host.segments.values() if segment.layers.remote]

    async def _fetch_all(self, segment: SegmentStore) -> None:
        remote, damaged = segment.layers.remote, False
        infos = [info for info in segment.layers.layers if info.name in remote]
        first = len(infos) * segment.id.slot // COPIES
        for info in (*infos[first:], *infos[:first]):
            if segment.failed is not None or info.name not in remote:
                return
            try:
                await self._fetch(segment, info, remote[info.name].source)
            except VolumeError as error:
                self.problems[segment] = error
                events.warning("layer.not_fetched", segment=str(segment.id), reason=str(error))
                if not (damaged := isinstance(error, ArchiveDamaged)):
                    return
            if not damaged:
                self.problems.pop(segment, None)

    async def _fetch(self, segment: SegmentStore, info: LayerInfo, source: RemoteLayer) -> None:
        disk = self._host.disk
        try:
            try:
                disk.remove(_INCOMING)
                # A fork shares its source's file.
                if here := self._host.local_layers(segment.id.group).get(info.identity):
                    disk.link(here[0].path(here[1]), _INCOMING)
                else:
                    await self._download(segment, info, source)
                await layer_changes.take_fetched(segment, info.name, _INCOMING)
            finally:
                disk.remove(_INCOMING)
        except OSError as error:
            raise SegmentFailed(f"store a layer on {self._host.id}: {error}") from None

    async def _download(self, segment: SegmentStore, info: LayerInfo, source: RemoteLayer) -> None:
        if self._host.spare_bytes < info.size_bytes:
            raise VolumeBusy(f"the disk of {self._host.id} has no room for {info.size_bytes} more bytes")
        for peer in segment.group_slot.peers:
            if peer.node not in self._unresponsive:
                try:
                    return await self._write(
                        segment, partial(self._copier.transfer.copy_one, peer, segment, info)
                    )
                except VolumeError as error:
                    if isinstance(error, DeadlineExceeded):
                        self._unresponsive.add(peer.node)
        await self._write(segment, partial(self._from_backup, source))

    async def _write(self, segment: SegmentStore, fill: Callable[[File], Awaitable[None]]) -> None:
        self._host.disk.remove(_INCOMING)
        with closing(disk_of(self._host.disk, segment.volume).open(_INCOMING, create=True)) as file:
            self._incoming[segment] = file
            try:
                await fill(file)
                await file.sync()
            finally:
                del self._incoming[segment]

    async def _from_backup(self, source: RemoteLayer, file: File) -> None:
        crc, clock = 0, self._host.clock
        while file.size < source.layer.size_bytes:
            data = await self._reads.archive(source.url).layer_bytes(source.layer, file.size, _STEP_BYTES)
            began_s = clock.monotonic()
            file.append(data)
            crc = extend_checksum(crc, data)
            await file.sync()
            await self._copier.transfer.throttle(clock.monotonic() - began_s)
        if crc != source.layer.crc:
            raise source.damaged("checksum differs")
