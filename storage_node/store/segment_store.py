"""One segment on this node: its log chain, its memory table, its layers, and its manifest.

Only SegmentStore and layer_changes.py change these four. Other modules read them, and report events to the segment.

The manifest is a file with the segment's promised epoch, its timeline and the names of its layers. A change is written
there before it is reported to anyone. One lock serializes the writes of the manifest. A newer promise or timeline may
instead be in the node's epoch file (epoch_file.py).
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import astuple, replace
from math import inf
from typing import Any

from runtime.files.disk import Disk
from runtime.logs import get_logger
from runtime.uninterrupted import uninterruptible
from storage_node.layers.compaction import NO_EXEMPTIONS, Exemptions, Plan, plan
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_map import LayerMap
from storage_node.layers.remote import RemoteFile, RemoteLayer
from storage_node.log import native_log
from storage_node.log.bulk_file import BulkFile, LoadDetector
from storage_node.segment.chain import Chain, TailReport, key_runs, keys_in, report
from storage_node.segment.condition import Condition, SegmentHealth, health_after, is_disk_error
from storage_node.segment.group_slot import GroupMembership
from storage_node.segment.memory_table import MemoryTable
from storage_node.store.epoch_file import NO_EPOCHS, VolumeEpochs
from storage_node.store.manifest import clear_folder, manifest_problem, read_manifest, write_manifest
from storage_node.store.peer_log import PeerLog
from storage_node.store.retention import Retention
from volume.errors import CorruptPage, SegmentFailed, StaleTimeline
from volume.frame import FrameHeader, read_header
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.quorum_set import Member, QuorumSet
from volume.segment_state import SegmentState
from volume.timeline import Timeline
from volume.typed_json import as_json, as_object, typed

events = get_logger("storage_node.segment")


class SegmentStore:
    """The state of one segment, and the changes that log, promises and timelines make to it."""

    def __init__(self, disk: Disk, node: str, volume: VolumeId, id: SegmentId, membership: QuorumSet) -> None:
        self.volume = volume
        self.id = id
        self.key = volume, id.group
        self.group_slot = GroupMembership(node, id, membership)
        self.condition = Condition()
        self.chain = Chain()
        self.retention = Retention()
        self.flushed_lsn = LSN_ZERO
        self.released_lsn = LSN_ZERO
        """The `flushed_lsn` in the manifest on disk. The hot log need not retain log up to it."""
        self._saved_timeline = self.chain.timeline.epoch
        """The epoch of the timeline on disk, in the manifest or the epoch file."""
        self._manifest_epochs = self.chain.promised, self.chain.timeline
        """The promise and the timeline in the manifest on disk."""
        self.streamed_at = -inf
        """When a writer last sent log in this timeline, by the node's clock."""
        self.wanted_scl = LSN_ZERO
        """The end of the group's log when a writer last installed its timeline. It is only a hint for gossip."""
        self.layer_lookups = 0
        """The read amplification since the last image was written: the number of layers searched,
        summed over the pages read."""
        self.memory = MemoryTable()
        self.load_detector = LoadDetector()
        self.lacks_room = False
        """True if the last copy of a peer's layers did not fit on the disk."""
        self.disk = disk
        self.folder = f"segments/{volume}-{id.group}"
        self.layers = LayerMap(disk, self.folder)
        self.peer_log = PeerLog(self.layers, volume, id.group)
        self._planned: tuple[object, Plan | None] = None, None
        """The state for which compaction was last planned, and the plan."""
        self.missing: tuple[LayerInfo, ...] = ()
        """The layers that could not be opened. The manifest lists them until a peer's layers replace them; otherwise
        the segment would appear complete after the next restart."""
        self.lock = asyncio.Lock()
        self._watcher: Callable[[bool], None] | None = None

    @property
    def failed(self) -> str | None:
        """Why the segment rejects all requests, or None if it is healthy."""
        return None if self.condition.health is SegmentHealth.HEALTHY else self.condition.why

    @property
    def state(self) -> SegmentState:
        if self.failed is not None:
            return SegmentState.DISK_FAILED if self.condition.by_disk else SegmentState.FAILED
        if self.group_slot.removed:
            return SegmentState.REMOVED
        if self.group_slot.filling:
            return SegmentState.LACKS_ROOM if self.lacks_room else SegmentState.FILLING
        return SegmentState.BEHIND if self.chain.has_gap else SegmentState.OK

    def count_lookups(self, count: int) -> None:
        self.layer_lookups += count

    def expect_log(self, end: Lsn) -> None:
        self.wanted_scl = end

    def watch(self, watcher: Callable[[bool], None] | None) -> None:
        """Set the function that learns of every change other than new log, before anybody else does.

        Its argument is True if the segment has failed or is closed.
        """
        self._watcher = watcher

    def _on_change(self, *, is_final: bool = False) -> None:
        if self._watcher is not None:
            self._watcher(is_final)

    def check_intact(self) -> None:
        if self.failed is not None:
            raise SegmentFailed(f"use {self.id}: {self.failed}")

    def check(self) -> None:
        self.check_intact()
        self.group_slot.check_member()

    # The manifest

    async def save(self) -> None:
        """Write the manifest durably. If that fails, the segment fails."""
        self._on_change()
        self.check_not_dropped()
        flushed, promised, timeline = self.flushed_lsn, self.chain.promised, self.chain.timeline
        try:
            await write_manifest(self.disk, self.folder, self._manifest(promised, timeline))
        except Exception as error:  # after any error, memory and disk differ
            self.fail(f"write manifest: {error}", health_after(error), error)
            raise SegmentFailed(f"use {self.id}: {self.failed}") from None
        self.released_lsn = flushed
        self._saved_timeline, self._manifest_epochs = timeline.epoch, (promised, timeline)

    def _manifest(self, promised: Epoch, timeline: Timeline) -> dict[str, Any]:
        remote = {name: file.source for name, file in self.layers.remote.items()}
        return {
            "volume": self.volume,
            "group": self.id.group,
            "slot": self.id.slot,
            "membership_epoch": self.group_slot.membership.epoch,
            "peers": [astuple(member) for member in self.group_slot.membership.members],
            "promised": promised,
            "timeline": timeline.encode().hex(),
            "known_vdl": self.chain.known_vdl,
            "flushed_lsn": self.flushed_lsn,
            "retained_from": self.layers.retained_from,
            "kept_points": sorted(self.layers.kept_points),
            "inherited_end": self.layers.inherited_end,
            "layers": [as_object(info) for info in (*self.layers.layers, *self.missing)],
            **({"remote": json.loads(as_json(remote))} if remote else {}),
        }

    async def check_manifest(self, repair: Callable[[str, Awaitable[None]], Awaitable[None]]) -> None:
        """Verify the manifest on disk. If it is wrong, pass the problem and the corrective write to
        `repair`, which awaits it."""
        async with self.lock:
            if problem := manifest_problem(self.disk, self.folder, self._manifest(*self._manifest_epochs)):
                await repair(problem, self.save())

    def fail(
        self, why: str, health: SegmentHealth = SegmentHealth.FAILED, cause: BaseException | None = None
    ) -> None:
        """Mark the segment as failed. From now on it rejects all requests: reads, log and promises."""
        if self.condition.may_become(health):
            self.condition = Condition(health, why, is_disk_error(cause))
            self._on_change(is_final=True)
            if health is not SegmentHealth.DROPPED:
                events.error("segment.failed", segment=str(self.id), volume=self.volume, reason=why)

    @contextmanager
    def detecting_corruption(self) -> Iterator[None]:
        """Mark the segment as corrupt if a layer fails in the block, so that a peer's layers replace its own.
        Raises CorruptPage."""
        try:
            yield
        except (CorruptPage, OSError) as error:
            raise self.mark_corrupt(error) from error

    def mark_corrupt(self, error: CorruptPage | OSError) -> CorruptPage:
        """Record that a layer has failed with this error. Return the error to raise."""
        self.fail(f"{type(error).__name__}: {error}", SegmentHealth.CORRUPT, error)
        return CorruptPage(f"use {self.id}: {error}")

    @staticmethod
    async def load(
        disk: Disk,
        node: str,
        folder: str,
        epochs_of: Callable[[VolumeId], VolumeEpochs] = lambda _: NO_EPOCHS,
    ) -> "SegmentStore":
        """Load a segment from its directory. Raises CorruptRecord, UnknownFormat."""
        fields = read_manifest(disk, folder)
        # A process that was killed while replacing the manifest may not have made the rename durable.
        await disk.sync_folder(folder)
        members = tuple(Member(*each) for each in fields["peers"])
        id = SegmentId(GroupId(fields["group"]), fields["slot"])
        membership = QuorumSet(fields["membership_epoch"], members)
        store = SegmentStore(disk, node, VolumeId(fields["volume"]), id, membership)
        store.flushed_lsn = store.released_lsn = Lsn(fields["flushed_lsn"])
        timeline = Timeline.decode(bytes.fromhex(fields["timeline"]))
        infos = [LayerInfo(**each) for each in fields["layers"]]
        for name, source in fields.get("remote", {}).items():
            store.layers.remote[name] = RemoteFile(typed(RemoteLayer, source))
        bad = await store.layers.open(infos, Lsn(fields["retained_from"]), map(Lsn, fields["kept_points"]))
        store.layers.inherited_end = Lsn(fields["inherited_end"])
        if bad:
            store.missing = tuple(info for info in infos if info.name in bad)
            store.fail(f"layers missing or damaged: {', '.join(bad)}", SegmentHealth.CORRUPT)
        own = VolumeEpochs(Epoch(fields["promised"]), timeline, Lsn(fields["known_vdl"]))
        await store._load_chain(own, epochs_of(store.volume))
        return store

    async def _load_chain(self, own: VolumeEpochs, shared: VolumeEpochs) -> None:
        """Begin the chain at the end of the layers, with the newer of the manifest's and the epoch file's epochs."""
        timeline = shared.timeline if shared.timeline.epoch > own.timeline.epoch else own.timeline
        scl = LSN_ZERO
        with suppress(CorruptPage), self.detecting_corruption():
            scl = self._counted(self.flushed_lsn, timeline)
        self.chain = Chain(
            scl, max(own.promised, shared.promised), timeline, max(own.known_vdl, shared.known_vdl)
        )
        self._saved_timeline, self._manifest_epochs = timeline.epoch, (own.promised, own.timeline)
        if timeline is not own.timeline and not timeline.counts(self.flushed_lsn) and self.failed is None:
            self.flushed_lsn = scl  # as in `adopt_timeline`, which the node has not completed
            with suppress(SegmentFailed):
                await self.save()

    # Incoming log

    def offer(self, header: FrameHeader, frame: bytes) -> bytes:
        """Offer a frame to the chain. Return the bytes to append to the hot log, which are empty if the frame adds nothing.

        Raises StaleTimeline if the disk has an older timeline than the frame: after a restart the node would
        ignore the frame.
        """
        if header.epoch > self._saved_timeline:
            raise StaleTimeline(f"take frame of epoch {header.epoch}: its timeline is not durable here")
        taken = self.chain.offer(header, frame)
        for each in taken.chained:
            self.memory.add(each, header if each is frame else read_header(each))
        return taken.frame

    @property
    def is_settled(self) -> bool:
        """True if the chain is synced, has no gap, and would accept the next frames of its timeline unchanged."""
        chain = self.chain
        return chain.is_settled and self._saved_timeline == chain.timeline.epoch

    def on_appended(self, frames: list[bytes], last_lsns: list[Lsn], records: int) -> int:
        """Record frames that the fast path has appended to the chain and synced. Return their size."""
        size = self.memory.extend(frames, last_lsns, records)
        self.chain.scl = self.chain.durable_scl = last_lsns[-1]
        self.load_detector.on_small_frames(len(frames))
        return size

    def on_streamed(self, now_s: float) -> None:
        self.streamed_at = now_s

    def on_synced(self, scl: Lsn) -> None:
        self.chain.on_synced(scl)

    def on_writer_message(self, epoch: Epoch, vdl: Lsn, read_floor: Lsn) -> None:
        """Learn the VDL and the read floor from a writer, if it has our timeline."""
        if epoch == self.chain.timeline.epoch:
            self.chain.learn_vdl(vdl)
            if read_floor > self.retention.read_floor:
                self.retention.read_floor = read_floor

    def on_peer_status(self, vdl: Lsn) -> None:
        """Learn the VDL that a peer knows. The peer's timeline must not be newer than ours."""
        self.chain.learn_vdl(vdl)

    @uninterruptible
    async def promise(self, epoch: Epoch) -> None:
        """Durably promise to reject older epochs. Raises StaleEpoch."""
        async with self.lock:
            self.check()
            if self.chain.promise(epoch):
                await self.save()

    def adopt_promise(self, epoch: Epoch) -> None:
        """Reject older epochs than this one, which is durable in the epoch file."""
        if epoch > self.chain.promised:
            self.chain.promise(epoch)
            self._on_change()

    @uninterruptible
    async def join(self, membership: QuorumSet, promised: Epoch) -> bool:
        """Durably adopt a newer membership, and an epoch that the group has promised. Return whether the membership is new.

        Raises StaleMembership if ours is newer.
        """
        async with self.lock:
            self.group_slot.check_epoch(membership.epoch)
            newer = membership.epoch > self.group_slot.membership.epoch
            if not newer and promised <= self.chain.promised:
                return False
            if newer:
                was_filling, self.group_slot = (
                    self.group_slot.filling,
                    GroupMembership(self.group_slot.node, self.id, membership),
                )
                if was_filling and not self.group_slot.filling and not self.group_slot.removed:
                    events.info("segment.filled", segment=str(self.id), scl=self.chain.durable_scl)
            if promised > self.chain.promised:
                self.chain.promise(promised)
            await self.save()
            return newer

    async def prepare_report(self) -> None:
        """Load from the layers what `report` needs."""
        with self.detecting_corruption():
            await self.layers.deltas.read_runs(self.layers.log_layers_after(self.chain.known_vdl))
        self.check()  # a segment that was dropped meanwhile has no layers, and its tail would appear empty

    def report(self) -> TailReport:
        """Report the log above the known VDL. The caller syncs the log in memory."""
        vdl = self.chain.known_vdl
        frames = [*self.memory.frames_after(vdl), *self.chain.buffered_frames]
        with self.detecting_corruption():
            in_layers = self.layers.deltas.runs_in(self.layers.log_layers_after(vdl))
            return report([*in_layers, *key_runs(keys_in(frames))], self.chain.scl, vdl)

    @uninterruptible
    async def install(self, timeline: Timeline, vdl: Lsn) -> None:
        """Durably adopt the timeline if it is newer."""
        await self.adopt_timeline(timeline, vdl, is_stored=False)

    async def adopt_timeline(self, timeline: Timeline, vdl: Lsn, *, is_stored: bool) -> None:
        """`install` for a caller that cannot be cancelled.

        If the timeline `is_stored` in the epoch file, the manifest is written only if something else changes in it.
        """
        async with self.lock:
            self.check()
            self.streamed_at = -inf  # a new stream may omit log that a quorum already has
            if timeline.epoch > self.chain.timeline.epoch:
                with self.detecting_corruption():
                    counted = self._counted(self.chain.scl, timeline)
                self.chain.install(timeline, counted)
                self.memory = self.memory.clipped(timeline)
                if annuls_flushed := not timeline.counts(self.flushed_lsn):
                    self.flushed_lsn = self.chain.scl
                self.chain.learn_vdl(vdl)
                if annuls_flushed or not is_stored:
                    await self.save()
                else:
                    self._saved_timeline = timeline.epoch
                    self._on_change()
            self.chain.learn_vdl(vdl)

    def _counted(self, scl: Lsn, timeline: Timeline) -> Lsn:
        """Return the last valid LSN of our chain at or below `scl`."""
        if timeline.counts(scl):
            return scl
        return self.last_record(next(after for after, up_to in timeline.annulled if scl <= up_to), timeline)

    def last_record(self, limit: Lsn, timeline: Timeline) -> Lsn:
        """Return the last valid LSN at or below `limit`, or 0."""
        return self.memory.last_counted(limit, timeline) or self.layers.last_counted(limit, timeline)

    def check_timeline(self, epoch: Epoch) -> None:
        """Reject a reader with a newer timeline, since ours may include log that is annulled there.
        Raises StaleTimeline."""
        if self.chain.timeline.epoch < epoch:
            raise StaleTimeline(
                f"read in the timeline of epoch {epoch}: {self.id} has that of {self.chain.timeline.epoch}"
            )

    # Layers

    @property
    def can_flush(self) -> bool:
        """True if the log in memory can become a layer.

        It cannot if it ends below an existing layer whose end was annulled and is valid again: the log in between must
        arrive first.
        """
        return bool(self.memory.frames) and self.memory.last_lsn >= self.layers.complete_lsn

    async def flush(self, end_bulk_file: Callable[[], BulkFile | None] = lambda: None) -> None:
        """Write the log in memory as a delta layer. If this fails, the log stays in memory. Raises OSError.

        `end_bulk_file` returns a file of the hot log that may become the layer.
        """
        async with self.lock:
            self.check()
            if not self.can_flush:
                return
            try:
                memory = self.memory
                end = await self._write_delta(memory, end_bulk_file())
                self.flushed_lsn = end
                self.memory = MemoryTable(memory.frames_after(end))
                await self.save()
            except OSError as error:
                self.fail(f"write layer: {error}", health_after(error), error)
                raise

    async def _write_delta(self, memory: MemoryTable, bulk: BulkFile | None) -> Lsn:
        """Write a layer of the log in memory, by the cheapest method that fits it. Return the layer's last LSN."""
        layers, start, end = self.layers, self.flushed_lsn, memory.last_lsn
        if logged := bulk.records_for_layer(memory.frames) if bulk else None:
            await layers.write_delta(logged.contents.others, start, end, self.chain.timeline, logged)
        elif content := native_log.sort_frames(memory.frames):
            await layers.write_sorted(*content, start, end)
        else:
            while (indexed_end := memory.index_some()) < end:
                await asyncio.sleep(0)
            end = indexed_end
            await layers.write_delta(memory.indexed, start, end, self.chain.timeline)
        return end

    def counted_end(self, info: LayerInfo) -> Lsn:
        return self.layers.deltas.counted_end(info, self.chain.timeline)

    def next_compaction(self, exempt: Exemptions = NO_EXEMPTIONS) -> Plan | None:
        """Return the next compaction step, or None if there is nothing to do."""
        layers, kept = self.layers, self.retention.kept
        if layers.remote:
            return None
        since = max(kept.since, layers.inherited_end)  # a fork has no history before its fork point
        # LSNs above the layers do not affect the plan. Capping them keeps the cached plan valid until the layers
        # change.
        vdl, since = (min(lsn, layers.complete_lsn) for lsn in (self.chain.known_vdl, since))
        facts = layers.layers, self.chain.timeline.epoch, vdl, since, kept.points, exempt
        if facts != self._planned[0]:
            wanted = plan(
                layers.layers, self.counted_end, vdl, replace(kept, since=since), exempt, layers.page_span
            )
            self._planned = facts, wanted
        return self._planned[1]

    def on_copy_planned(self, *, fits: bool) -> None:
        self.lacks_room = not fits

    # Removal and shutdown

    async def erase(self) -> None:
        """Remove the segment's files."""
        async with self.lock:
            self.layers.forget()
            await clear_folder(self.disk, self.folder)

    def check_not_dropped(self) -> None:
        if self.condition.health is SegmentHealth.DROPPED:
            raise SegmentFailed(f"use {self.id}: {self.failed}")

    def close(self) -> None:
        self._on_change(is_final=True)
        self.layers.folder.close()
