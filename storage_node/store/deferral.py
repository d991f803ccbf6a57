"""A deferred segment has no directory yet, only an entry in a list (deferred_list.py), so creating it costs no I/O.

It votes, promises and accepts log like any other segment, but has no layers. *Materializing* creates the directory that
it would otherwise have got at its creation (forking.py). That happens before it is read, flushed or copied, before its
manifest is written, and before its source is compacted, repaired or dropped.

Invariant: the source has all inherited log, in its layers or in memory and the hot log. Damage can break that, so it is
checked at each start and before materializing. The segment then counts as corrupt, and gets a peer's layers.
"""

import asyncio
import weakref
from collections.abc import Sequence
from contextlib import closing

from runtime.uninterrupted import uninterruptible
from storage_node.layers.coverage import LayerInfo
from storage_node.segment.condition import SegmentHealth
from storage_node.store import layer_changes
from storage_node.store.deferred_list import DeferredEntry, DeferredList
from storage_node.store.loading import open_layers
from storage_node.store.manifest import Manifest, clear_folder
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, SegmentFailed
from volume.ids import Lsn


def holds_inherited_log(source: SegmentStore, entry: DeferredEntry) -> bool:
    """Return whether the entry's segment can be materialized from this source, even if that has failed."""
    chain, layers, end = source.chain, source.layers, entry.end
    return (
        chain.durable_scl >= end
        and chain.timeline.epoch >= entry.source_epoch
        and layers.retains(entry.source_lsn)
        and (source.flushed_lsn >= end or layers.complete_lsn < end)
        and not (layers.remote or source.group_slot.filling)
        and not (source.missing and any(info.lsn_from < end for info in source.missing))
        and not (source.deferral and source.deferral.entry.end)
    )


class Deferral:
    """The part of a segment that exists until it is materialized."""

    def __init__(self, segment: SegmentStore, listed: DeferredList, entry: DeferredEntry) -> None:
        self.entry = entry
        self.source: SegmentStore | None = None
        self._segment: SegmentStore = weakref.proxy(segment)
        """A cycle would keep dropped segments in memory until a full garbage collection."""
        self._listed = listed
        self._lock: asyncio.Lock | None = None
        self._written: Manifest | None = None
        """The manifest, once it is durable. The entry may be gone from then on, so the directory must stay."""
        self._is_settled = False
        """True once the segment is materialized, or never will be."""

    @property
    def may_have_files(self) -> bool:
        return self._lock is not None

    @property
    def layers(self) -> Sequence[LayerInfo]:
        """The source's layers that the segment will link."""
        source = self.source
        return source.layers.seen_at(self.entry.end, source.chain.timeline) if source else ()

    def files(self) -> list[tuple[int, int]]:
        """Return the inode number and the size of each of those layers."""
        if self.source is None:
            return []
        return [(self.source.layers.folder.file_number(info), info.size_bytes) for info in self.layers]

    def depend_on(self, source: SegmentStore | None) -> None:
        if self.source is not None:
            self.source.dependents = tuple(each for each in self.source.dependents if each is not self)
        self.source = source
        if source is not None:
            source.dependents += (self,)

    def survives_flush(self, last_lsn: Lsn) -> bool:
        """Return whether the source may flush its log up to about this LSN.

        The new layer may be inherited, so it must end well within the range that the fork's timeline annuls.
        """
        start, is_flushed = self.entry.source_lsn, self.source and self.source.flushed_lsn >= self.entry.end
        return is_flushed or 2 * last_lsn <= start + self._listed.start.timeline.skip(start)

    def check_source(self) -> None:
        """Mark the segment as corrupt if it cannot be materialized."""
        source, entry, counts = self.source, self.entry, self._listed.start.timeline.counts
        if entry.end and (
            source is None
            or not holds_inherited_log(source, entry)
            or any(info.lsn_to > entry.end and counts(info.lsn_to) for info in self.layers)
        ):
            self._abandon(f"its source, volume {entry.source}, has lost the log up to lsn {entry.end}")

    def _abandon(self, why: str) -> None:
        self._segment.condition.fail(why, SegmentHealth.CORRUPT)
        self._is_settled = True
        self.depend_on(None)

    @uninterruptible
    async def materialize(self) -> None:
        """Make the segment independent of its source. If it is still deferred afterwards, it has failed.

        Raises OSError; the segment then still needs its source, and this can be repeated.
        """
        segment, self._lock = self._segment, self._lock or asyncio.Lock()
        async with self._lock:
            if self._is_settled:
                return
            self._written = self._written or await self._write_directory()
            if self._written is not None:
                await self.unlist()
                await open_layers(segment, self._written)
                segment.deferral, self._is_settled = None, True
                self.depend_on(None)
                segment.condition.on_change()

    async def _write_directory(self) -> Manifest | None:
        """Create the directory with the segment's first state. Return None if that can never succeed."""
        segment, start = self._segment, self._listed.start
        await self._clear()  # an earlier attempt may have left files
        self.check_source()
        if self._is_settled:
            return None
        membership = start.memberships[self.entry.membership]
        with closing(
            SegmentStore(segment.disk, segment.group_slot.node, segment.volume, segment.id, membership)
        ) as first:
            try:
                await layer_changes.inherit(first, self.source, start.lsn, self.entry.end, start.timeline)
            except (CorruptPage, FileNotFoundError) as error:
                await self._clear()
                self._abandon(f"inherit layers: {error}")
                return None
            await first.manifest.write(first.as_manifest())
            return first.manifest.saved

    async def _clear(self) -> None:
        try:
            await clear_folder(self._segment.disk, self._segment.folder)
        except SegmentFailed as error:
            raise OSError(str(error)) from None

    async def unlist(self) -> None:
        """Remove the entry. If the manifest were lost, it would bring the segment back without its later log."""
        await self._listed.store(without=[self.entry.group])

    async def cancel(self) -> None:
        """Stop depending on the source and writing to the directory, because the segment is dropped."""
        if self._lock is not None:
            async with self._lock:
                pass
        self._abandon("it was dropped")
