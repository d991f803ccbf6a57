"""Creates a node's deferred segments (deferral.py), and loads them at its start."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Final

from runtime.files.disk import TEMPORARY_SUFFIX
from runtime.logs import get_logger
from runtime.system.memory import collector_paused
from storage_node.segment.condition import health_after
from storage_node.store import layer_changes
from storage_node.store.deferral import Deferral, holds_inherited_log
from storage_node.store.deferred_list import DEFERRED, DeferredEntry, DeferredList, VolumeStart
from storage_node.store.loading import adopt_epochs
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptRecord, SegmentFailed
from volume.ids import GroupId, SegmentId, VolumeId
from volume.limits import MIB

events = get_logger("storage_node.node")

_UNFLUSHED_BYTES_MAX: Final = MIB
"""A source with more log in memory flushes it for a fork. Otherwise each fork may get its own copy of that log."""


class DeferredSegments:
    """The lists of deferred segments of one node."""

    def __init__(self, host: SegmentHost, add: Callable[[SegmentStore], None]) -> None:
        self._host = host
        self._add = add
        self._lists: list[DeferredList] = []
        self._last_number = 0

    @property
    def count(self) -> int:
        return sum(len(each.entries) for each in self._lists)

    async def create(self, start: VolumeStart, wanted: Iterable[DeferredEntry]) -> list[GroupId]:
        """Durably create those segments that can be deferred, and return their groups.

        Do not cancel this, or create or drop other segments meanwhile. Raises SegmentFailed.
        """
        segments: list[SegmentStore] = []
        try:
            await self._host.epochs.allow_deferred()
            if entries := [entry for each in wanted if (entry := self._entry_for(start, each))]:
                self._last_number += 1
                listed = DeferredList(self._host.disk, f"{start.volume}-{self._last_number}", start, entries)
                self._lists = [*(each for each in self._lists if each.entries), listed]
                segments = self._segments_of(listed, listed.entries.values())
                self._find_sources(segments)
                await listed.store()
        except OSError as error:
            for segment in segments:  # the next start may find them
                segment.condition.fail(f"write list: {error}", health_after(error), error)
            raise SegmentFailed(f"create segments of volume {start.volume}: {error}") from None
        finally:
            for segment in segments:
                self._add(segment)
        return [segment.id.group for segment in segments]

    def _entry_for(self, start: VolumeStart, entry: DeferredEntry) -> DeferredEntry | None:
        """Return the entry to store, or None if the segment needs the checks and waits of a single creation."""
        if (start.volume, entry.group) in self._host.segments:
            return None
        if not entry.end:
            return entry
        source = self._host.segments.get((entry.source, entry.group))
        # Recovery and searches by time need the stamp of the fork's last commit, which is in that segment's layers.
        if source is None or not source.state.serves or entry.end >= start.lsn:
            return None
        if (parent := source.deferral) and parent.source and parent.entry.end == entry.end:
            # The group has not changed since an earlier fork, so no chain of dependencies is needed.
            source, entry = parent.source, parent.entry._replace(membership=entry.membership)
        needs_flush = source.flushed_lsn < entry.end and source.memory.size_bytes > _UNFLUSHED_BYTES_MAX
        if needs_flush or source.failed or source.lock.locked() or not holds_inherited_log(source, entry):
            return None
        return entry

    @collector_paused()
    def _segments_of(self, listed: DeferredList, entries: Iterable[DeferredEntry]) -> list[SegmentStore]:
        host, start, segments = self._host, listed.start, []
        slots = [next(it.slot for it in each.members if it.node == host.id) for each in start.memberships]
        for entry in entries:
            id, membership = (
                SegmentId(entry.group, slots[entry.membership]),
                start.memberships[entry.membership],
            )
            segments.append(segment := SegmentStore(host.disk, host.id, start.volume, id, membership))
            layer_changes.begin_at(segment, start.lsn, entry.end, start.timeline)
            segment.defer(Deferral(segment, listed, entry))
        return segments

    def _find_sources(self, segments: Iterable[SegmentStore]) -> None:
        for segment in segments:
            if (deferral := segment.deferral) and deferral.entry.end:
                deferral.depend_on(self._host.segments.get((deferral.entry.source, segment.id.group)))

    async def unlist(self, volume: VolumeId, groups: Collection[GroupId]) -> None:
        """Durably remove the entries of dropped segments, before their manifests are removed. Raises SegmentFailed."""
        try:
            for listed in self._lists:
                if listed.start.volume == volume and not listed.entries.keys().isdisjoint(groups):
                    await listed.store(without=groups)
        except OSError as error:
            raise SegmentFailed(f"drop segments of volume {volume}: {error}") from None

    async def check(self, repair: Callable[[str, Awaitable[None]], Awaitable[None]]) -> None:
        for listed in self._lists:
            await listed.check(repair)

    # The node's start

    async def load(self, with_manifest: Collection[str]) -> None:
        """Add the listed segments, except those of the directories that have a manifest, even a damaged one."""
        disk = self._host.disk
        for name in disk.list(DEFERRED):
            if name.endswith(TEMPORARY_SUFFIX) or not self._load_list(name):
                disk.remove(f"{DEFERRED}/{name}")
        if disk.exists(DEFERRED):
            await disk.sync_folder(DEFERRED)  # also for the last change of a process that was killed
        for listed in self._lists:
            volume = listed.start.volume
            done = {group for group in listed.entries if f"{volume}-{group}" in with_manifest}
            for segment in self._segments_of(
                listed, (it for it in listed.entries.values() if it.group not in done)
            ):
                adopt_epochs(segment, self._host.epochs.of(volume))
                self._add(segment)
            if done:
                with suppress(OSError):  # a node with a full disk must still start
                    await listed.store(without=done)

    def _load_list(self, name: str) -> bool:
        try:
            self._lists.append(DeferredList.load(self._host.disk, name))
        except CorruptRecord as error:
            # The control plane notices that the segments are missing, and replaces them.
            events.error("segment.lost", node=self._host.id, folder=name, reason=str(error))
            return False
        self._last_number = max(self._last_number, int(name.partition("-")[2]))
        return True

    def on_log_replayed(self) -> None:
        """Connect the loaded segments to their sources, which now have all their log."""
        self._find_sources(self._host.segments.values())
        for segment in self._host.segments.values():
            if segment.deferral is not None:
                segment.deferral.check_source()
