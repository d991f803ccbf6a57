"""Changes the layers of a segment, other than by a flush: for compaction, compression, forks, restores and repair.

A change of a running segment holds the segment's lock, and writes the manifest before it removes a file. Before it
removes a layer, it materializes the deferred segments that depend on this one (deferral.py).
"""

import asyncio
from collections.abc import AsyncIterable, Callable, Iterable, Mapping
from contextlib import suppress

from runtime.uninterrupted import uninterruptible
from storage_node.compaction.planning import Plan
from storage_node.layers.coverage import NEWEST, Coverage, LayerInfo
from storage_node.layers.layer_directory import LayerAttributes, OpenLayers
from storage_node.layers.layer_file import LayerWriter
from storage_node.layers.layer_map import SortedLog
from storage_node.layers.remote import RemoteLayer
from storage_node.segment.chain import Chain
from storage_node.segment.condition import SegmentHealth
from storage_node.segment.memory_table import MemoryTable
from storage_node.store.manifest import clear_folder
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, VolumeError
from volume.ids import LSN_ZERO, Lsn
from volume.timeline import Timeline


async def materialize_dependents(segment: SegmentStore) -> None:
    """Make all forks independent of the segment. It gets no new dependents while its lock is held. Raises OSError."""
    for each in segment.dependents:
        await each.materialize()


async def finish(segment: SegmentStore, done: Plan, image: LayerWriter | None) -> None:
    """Complete a compaction plan: add its image or, without one, remove its inputs.
    Do nothing if the inputs are already gone."""
    async with segment.lock:
        await materialize_dependents(segment)
        segment.condition.check_not_dropped()
        if not segment.layers.holds(done.inputs):
            return
        gone: list[str] = []
        if image is not None:
            await segment.layers.add(image)
            segment.planner.on_image()
        else:
            gone = [info.name for info in done.inputs]
            segment.layers.collect(gone, done.lsn_to, done.points)
        await segment.save()
        for name in gone:  # removing a large file takes milliseconds
            segment.layers.folder.retire([name])
            await asyncio.sleep(0)


async def replace_file(
    segment: SegmentStore, old: LayerInfo, path: str, crc: int, fits: Callable[[], bool]
) -> None:
    """Durably replace a layer's file with a synced one of the same content, if `fits` is true under the segment's lock.

    Raises CorruptPage, OSError.
    """
    async with segment.lock:
        folder = segment.layers.folder
        if segment.failed is not None or not segment.layers.holds([old]) or not fits():
            return
        name = folder.new_name(old.kind, old.lsn_from, old.lsn_to)
        segment.disk.link(path, folder.path(name))
        segment.layers.exchange(
            old, await folder.open_copied({name: LayerAttributes(crc, *old.commit, old.emptied)})
        )
        await segment.save()
        folder.retire([old.name])


async def inherit(
    segment: SegmentStore, source: SegmentStore | None, lsn: Lsn, end: Lsn, timeline: Timeline
) -> None:
    """Initialize the segment as a fork (forking.py) of the source at `lsn`, with the last record `end`.
    Raises CorruptPage, OSError."""
    if source is not None:
        flushed, unflushed = source.flushed_lsn, _unflushed_log(source, end)
        await _link_layers(segment, source, end, timeline)  # which links before it first waits
        if unflushed.frames:
            await segment.layers.write_delta(unflushed.by_page, flushed, end, timeline)
    begin_at(segment, lsn, end, timeline)


def _unflushed_log(source: SegmentStore, end: Lsn) -> MemoryTable:
    if source.flushed_lsn >= end:
        return MemoryTable()
    return source.memory.clipped(Timeline(source.chain.timeline.epoch, ((end, NEWEST),)))


async def _link_layers(segment: SegmentStore, source: SegmentStore, end: Lsn, timeline: Timeline) -> None:
    needed = source.layers.seen_at(end, timeline)
    for info in needed:
        segment.layers.folder.link(source.layers.folder, info.name, info.name)
    if len(needed) > len(segment.layers.remote):  # without files, the directory does not exist yet
        await segment.disk.sync_folder(segment.folder)
    if bad := await segment.layers.open(needed):
        source.condition.fail(f"layers damaged: {', '.join(bad)}", SegmentHealth.CORRUPT)
        raise CorruptPage(f"fork {source.id}: {source.failed}")


async def link_image(
    segment: SegmentStore, owner: SegmentStore, image: LayerInfo, fits: Callable[[], bool]
) -> None:
    """Durably link another segment's image, if `fits` is true under this segment's lock. Raises OSError."""
    async with segment.lock:
        await materialize_dependents(segment)  # so that they are offered the image, too
        if not fits():
            return
        name = segment.layers.folder.new_name(image.kind, image.lsn_from, image.lsn_to)
        segment.layers.folder.link(owner.layers.folder, image.name, name)
        try:
            await segment.layers.add_linked(name, LayerAttributes(image.crc, *image.commit, image.emptied))
        except CorruptPage as error:
            owner.condition.fail(f"layer damaged: {error}", SegmentHealth.CORRUPT, error)
            return
        segment.planner.on_image()
        await segment.save()


async def restore(
    segment: SegmentStore,
    base: Iterable[RemoteLayer],
    log: AsyncIterable[SortedLog],
    lsn: Lsn,
    end: Lsn,
    timeline: Timeline,
) -> None:
    """Initialize the segment from a backup (restoring.py) at `lsn`, with the last record `end`.
    Raises ArchiveDamaged, OSError."""
    await segment.layers.open_remote(base, retained_from=lsn)
    async for portion in log:
        await segment.layers.write_delta(*portion, timeline)
    begin_at(segment, lsn, end, timeline)


def begin_at(segment: SegmentStore, lsn: Lsn, end: Lsn, timeline: Timeline) -> None:
    """Continue the chain after the record `end` of the layers, which hold another volume as of `lsn`."""
    segment.chain = Chain(end, timeline.epoch, timeline, lsn)
    segment.flushed_lsn = segment.layers.inherited_end = end
    segment.layers.retained_from = lsn


async def take_fetched(segment: SegmentStore, name: str, path: str) -> None:
    """Durably replace a remote layer with this file. Raises OSError, SegmentFailed."""
    async with segment.lock:
        segment.condition.check_intact()
        if name in segment.layers.remote:
            await segment.layers.take_fetched(name, path)
            await segment.save()


@uninterruptible
async def adopt(segment: SegmentStore, copied: Mapping[str, LayerAttributes], coverage: Coverage) -> bool:
    """Replace the layers of a healthy segment with copied ones that are further ahead.

    If the segment has caught up meanwhile, or has another timeline, remove the copies and return False.
    """
    async with segment.lock:
        try:
            await materialize_dependents(segment)
            segment.check()
        except (VolumeError, OSError):
            segment.layers.folder.discard(copied)
            raise
        chain = segment.chain
        if coverage.complete <= chain.scl or coverage.timeline.epoch != chain.timeline.epoch:
            segment.layers.folder.retire(copied)
            return False
        opened = await segment.layers.folder.open_copied(copied)
        gone = await _replace_layers(segment, opened, coverage)
        _continue_after(segment, coverage.complete)
        await _retire(segment, gone)
        return True


@uninterruptible
async def repair(segment: SegmentStore, copied: Mapping[str, LayerAttributes], coverage: Coverage) -> bool:
    """Replace the layers of a corrupt segment with copied ones.

    The segment keeps the log above them, so its SCL does not fall below the log that it has acknowledged. If the copies
    end too early, or belong to an older timeline, remove them and return False.
    """
    async with segment.lock:
        try:
            await materialize_dependents(segment)
        except OSError:
            segment.layers.folder.discard(copied)
            raise
        chain, complete, timeline = segment.chain, coverage.complete, coverage.timeline
        if (
            segment.condition.health is not SegmentHealth.CORRUPT
            or timeline.epoch < chain.timeline.epoch
            or not coverage.covers(segment.flushed_lsn)
        ):
            segment.layers.folder.retire(copied)
            return False
        opened = await segment.layers.folder.open_copied(copied)
        memory = segment.memory.clipped(timeline, above=complete)
        if timeline.epoch > chain.timeline.epoch:
            chain.install(timeline, memory.last_lsn or complete)
            chain.on_synced(complete)
        elif complete > chain.scl:
            memory = MemoryTable(chain.jump(complete))
        # Below the peer's VDL, its layers may be images, which have no log that this segment could report.
        chain.learn_vdl(coverage.known_vdl)
        segment.memory = memory
        gone = await _replace_layers(segment, opened, coverage)
        segment.condition.on_repaired()
        await _retire(segment, gone)
        return segment.failed is None


async def set_aside(segment: SegmentStore, corrupt: Iterable[LayerInfo]) -> None:
    """Take corrupt layers out of the map. The manifest lists them until they are replaced. Raises OSError."""
    async with segment.lock:
        await materialize_dependents(segment)
        segment.missing = tuple(dict.fromkeys([*segment.missing, *corrupt]))
        names = [info.name for info in segment.missing]
        segment.layers.collect(names, LSN_ZERO, segment.layers.kept_points)
        segment.condition.wake()


async def put_back(segment: SegmentStore, corrupt: LayerInfo, content: LayerWriter | MemoryTable) -> None:
    """Durably replace a layer that was set aside with this image, or with a delta of this log. Do not cancel this."""
    async with segment.lock:
        segment.condition.check_not_dropped()
        if isinstance(content, MemoryTable):
            await segment.layers.write_delta(
                content.by_page, corrupt.lsn_from, corrupt.lsn_to, segment.chain.timeline
            )
        else:
            await segment.layers.add(content)
        segment.missing = tuple(info for info in segment.missing if info != corrupt)
        await segment.save()
        segment.layers.folder.retire([corrupt.name])


async def give_up_history(
    segment: SegmentStore, kept: Iterable[LayerInfo], base: Lsn, points: frozenset[Lsn]
) -> None:
    """Remove all other layers of a corrupt segment, to make room for a peer's current state. Do not cancel this."""
    gone = {info.name for info in segment.layers.layers} - {info.name for info in kept}
    if not gone:
        return
    async with segment.lock:
        await materialize_dependents(segment)
        segment.layers.collect(gone, base, points)
        segment.lacks_history = True
        await segment.save()
        await _retire(segment, sorted(gone))


async def adopt_history(
    segment: SegmentStore, copied: Mapping[str, LayerAttributes], coverage: Coverage
) -> bool:
    """Replace the layers of a healthy segment with copied ones that reach further back.

    If the segment would lose anything, return False, and leave the copies in place. Do not cancel this.
    """
    async with segment.lock:
        await materialize_dependents(segment)
        if not _loses_nothing(segment, coverage):
            return False
        opened = await segment.layers.folder.open_copied(copied)
        segment.chain.learn_vdl(coverage.known_vdl)
        segment.memory = segment.memory.clipped(coverage.timeline, above=coverage.complete)
        await _retire(segment, await _replace_layers(segment, opened, coverage))
        return True


@uninterruptible
async def end_history(segment: SegmentStore) -> None:
    """Record that the segment needs no more history. Raises SegmentFailed."""
    async with segment.lock:
        segment.lacks_history = False
        await segment.save()


def _loses_nothing(segment: SegmentStore, coverage: Coverage) -> bool:
    """Return whether these layers continue the segment's log in memory, and can be read wherever its own can."""
    chain, layers = segment.chain, segment.layers
    return (
        segment.failed is None
        and coverage.timeline.epoch == chain.timeline.epoch
        and segment.flushed_lsn <= coverage.complete <= chain.durable_scl
        and coverage.retained_from <= layers.retained_from
        and all(lsn >= coverage.retained_from for lsn in layers.kept_points - coverage.kept_points)
    )


@uninterruptible
async def append_delta(
    segment: SegmentStore, copied: Mapping[str, LayerAttributes], after: Lsn, end: Lsn, coverage: Coverage
) -> bool:
    """Continue the flushed log with a peer's delta of (after, end]. If that does not fit, remove it and return False."""
    async with segment.lock:
        chain, layers = segment.chain, segment.layers
        if (
            segment.failed is not None
            or coverage.timeline.epoch != chain.timeline.epoch
            or not after == segment.flushed_lsn == layers.complete_lsn
        ):
            layers.folder.retire(copied)
            return False
        await layers.add_linked(*next(iter(copied.items())))
        segment.flushed_lsn = end
        segment.memory = segment.memory.clipped(chain.timeline, above=end)
        await segment.save()
        _continue_after(segment, end)
        return True


def _continue_after(segment: SegmentStore, end: Lsn) -> None:
    """Continue the log after copied layers. Some of their records may have arrived while the manifest was written."""
    if end > segment.chain.scl:
        segment.memory = MemoryTable(segment.chain.jump(end))
        segment.condition.wake()
    else:
        segment.memory = segment.memory.clipped(segment.chain.timeline, above=end)


async def _retire(segment: SegmentStore, names: list[str]) -> None:
    """Remove layers that the manifest no longer lists. Other tasks run in between, because a removal may block."""
    for name in names:
        segment.layers.folder.retire([name])
        await asyncio.sleep(0)


async def erase(segment: SegmentStore) -> None:
    """Remove the segment's files."""
    async with segment.lock:
        segment.layers.forget()
        await clear_folder(segment.disk, segment.folder)


async def _replace_layers(segment: SegmentStore, opened: OpenLayers, coverage: Coverage) -> list[str]:
    """Durably replace the layers, and return the names of the old ones. Raises SegmentFailed.

    Their log may be acknowledged only afterwards: until the manifest lists the new layers, a crash would lose it.
    """
    layers = segment.layers
    gone = [*layers.replace(opened), *(info.name for info in segment.missing)]
    segment.missing, segment.lacks_history = (), coverage.lacks_history
    segment.flushed_lsn, layers.inherited_end = coverage.complete, coverage.inherited_end
    layers.retained_from, layers.kept_points = coverage.retained_from, coverage.kept_points
    abandoned, segment.deferral = segment.deferral, None
    await segment.save()
    if abandoned is not None:
        with suppress(OSError):  # the next start removes the entry
            await abandoned.unlist()
    return gone
