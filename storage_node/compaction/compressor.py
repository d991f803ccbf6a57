"""Rewrites layers so that their cold chunks (cold_chunks.py) are compressed with zstd, and no others.

A step rewrites one layer, and all segments of the node that hold the layer switch to the new file, so forks keep
sharing it. A compressed file identifies its original. If a crash has left some segments with the old file, the next
step finds them by that identity.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence, Set
from contextlib import closing, suppress
from functools import partial
from itertools import filterfalse
from typing import Final, TypeVar

from runtime.files.disk import File
from runtime.logs import get_logger
from storage_node.compaction import constants
from storage_node.compaction.cold_chunks import (
    LayerHolder,
    Throttle,
    cold_chunks,
    read_lsns,
    reads_through,
    seems_colder,
)
from storage_node.compaction.layer_scan import LayerScan
from storage_node.layers.compressed_file import CompressedWriter, chunks_of, read_chunks
from storage_node.layers.coverage import Identity, LayerInfo
from storage_node.layers.layer_file import LOG_FORMAT
from storage_node.mixed_disk import disk_of
from storage_node.segment.condition import SegmentHealth
from storage_node.store import layer_changes
from storage_node.store.activity import Sweep
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, VolumeBusy
from volume.ids import GroupId
from volume.quorum import COPIES

events = get_logger("storage_node.compressor")

_UNFINISHED: Final = "incoming/compressed"

_T = TypeVar("_T")
_LayerKey = tuple[GroupId, Identity]


class Compressor:
    """Finds the layers of a node that are worth rewriting, and rewrites them. The compactor decides when."""

    def __init__(
        self,
        host: SegmentHost,
        pace: Throttle,
        transfer: Callable[[Awaitable[int]], Awaitable[int]],
        is_calm: Callable[[SegmentStore], bool],
    ) -> None:
        """`transfer` awaits I/O that returns its size, and then gives way. `is_calm` returns whether a segment has
        flushed no new delta for a while."""
        self._host = host
        self._pace = pace
        self._transfer = transfer
        self._is_calm = is_calm
        self._changed = host.activity.work_list()
        self._sweep = Sweep(host.segments)
        self._plan_at_s = 0.0
        self._planned: dict[_LayerKey, list[LayerHolder]] = {}
        """The layers that may need a step, each with all its holders. The last is examined first."""
        self._sampled: dict[GroupId, dict[Identity, frozenset[int]]] = {}
        """For bulk deltas: how many newer layers each read searched when their pages were last sampled."""
        host.activity.when_removed(lambda segment: self._sampled.pop(segment.id.group, None))

    async def step(self) -> int:
        """Rewrite one layer, and return its size before that, or 0 if none needs it."""
        if not self._planned and self._host.clock.monotonic() >= self._plan_at_s:
            self._plan_at_s = self._host.clock.monotonic() + constants.COMPRESSION_PLAN_EVERY_S
            self._remove_unfinished()
            await self._plan()
        while self._planned:
            try:
                if await self._examine(holders := self._planned.popitem()[1]):
                    return holders[0].info.size_bytes
            except CorruptPage:
                pass  # the segment is marked as corrupt, and a peer's layers will replace its own
            except (OSError, VolumeBusy) as error:
                events.warning("layer.not_compressed", node=self._host.id, reason=str(error))
            await self._pace()
        return 0

    async def _plan(self) -> None:
        segments = [
            each
            for each in (*self._sweep.step(), *self._changed.take(constants.COMPRESSION_CHANGED_MAX))
            if each.layers.layers
        ]
        for segment in filterfalse(self._is_calm, segments):
            self._changed.keep(segment)
        for group in dict.fromkeys(each.id.group for each in segments):
            await self.plan_group(group)

    async def plan_group(self, group: GroupId) -> None:
        """Give the next steps to this group's layers. The newest come first, because they will be kept longest."""
        holders = defaultdict[_LayerKey, list[LayerHolder]](list)
        searched = set[_LayerKey]()
        for segment in self._host.segments_in(group):
            for layers in _portions(segment.layers.local):
                if segment.failed is None:
                    with suppress(CorruptPage, VolumeBusy), segment.condition.detecting_corruption():
                        names = _searched_in(segment)
                        for holder in _holders_of(segment, layers):
                            holders[key := _key_of(holder)].append(holder)
                            if holder.info.name in names:
                                searched.add(key)
                    await self._pace()
        if sampled := self._sampled.pop(group, None):
            self._sampled[group] = {id: depths for id, depths in sampled.items() if (group, id) in holders}
        for keys in _portions(list(reversed(holders))):
            for key in keys:
                self._planned.pop(key, None)
                if _may_need_step(holders[key], key in searched):
                    self._planned[key] = holders[key]
            await self._pace()

    async def _examine(self, holders: list[LayerHolder]) -> bool:
        """Rewrite the layer if that is worthwhile. Raises CorruptPage, OSError."""
        if not all(holder.is_current and self._may_compress(holder.segment) for holder in holders):
            return False
        if _have_different_files(holders):
            await self._deduplicate(min(holders, key=lambda holder: holder.info.size_bytes))
            return True
        size = holders[0].reader.content.size
        if not self._has_room_for(size) or not self._is_promising(holders):
            return False
        before = holders[0].cold_share
        if (cold := await cold_chunks(holders, self._pace)) is None:
            return False
        if abs(len(cold) / len(chunks_of(0, size)) - before) < constants.REWRITE_SHARE_MIN:
            return False
        return await self._rewrite(holders[0], cold)

    def _has_room_for(self, size: int) -> bool:
        """The nodes of a disk may rewrite a large layer at the same time, and that must not cost history."""
        if size <= constants.STEP_BYTES:
            return size <= self._host.spare_bytes
        return constants.HISTORY_BYTES + COPIES * size <= self._host.free_bytes

    def _may_compress(self, segment: SegmentStore) -> bool:
        """During a restore, peers request layers by name, so names must not change."""
        return not segment.layers.remote

    def _is_promising(self, holders: list[LayerHolder]) -> bool:
        """A cheap test before the search for cold chunks. Raises CorruptPage."""
        depths = frozenset(len(newer) for _, _, newer in reads_through(holders))
        if not depths:
            return True
        if _is_read_slowly(holders):
            for file in filter(None, (holder.compressed for holder in holders)):
                file.expanded_bytes = 0
            return True
        group, id = _key_of(holders[0])
        sampled = self._sampled.setdefault(group, {})
        if sampled.get(id) == depths or not all(self._is_calm(holder.segment) for holder in holders):
            return False
        sampled[id] = depths
        return holders[0].reader.format == LOG_FORMAT and seems_colder(holders)

    async def _rewrite(self, holder: LayerHolder, cold: Set[int]) -> bool:
        """Write the layer with these chunks compressed, and distribute the new file. Return False if that was abandoned.

        Raises CorruptPage, OSError.
        """
        (segment, info), key, original_crc = holder, _key_of(holder), holder.original[-1]
        self._host.disk.remove(_UNFINISHED)  # a leftover file may be a hard link to a layer
        try:
            with closing(disk_of(self._host.disk, segment.volume).open(_UNFINISHED, create=True)) as file:
                if (writer := await self._write(file, holder, cold)) is None:
                    return False
            if writer.original_crc != original_crc:
                raise CorruptPage(f"read layer {info.name}: checksum differs")
            await self._distribute(key, writer.crc)
            return True
        except CorruptPage as error:
            if holder.is_current:
                segment.condition.fail(str(error), SegmentHealth.CORRUPT, error)
            raise
        finally:
            self._remove_unfinished()

    async def _write(self, file: File, holder: LayerHolder, cold: Set[int]) -> CompressedWriter | None:
        """Write and sync the new file, unless the holder drops the layer, or the disk is down to its reserve.

        No read blocks the event loop, and neither file stays in the page cache, where it would displace live pages.
        """
        original, writer, synced = holder.reader.content, CompressedWriter(file), 0
        scan = LayerScan(holder.segment.layers.folder.cache, lambda: True)

        def write() -> Iterator[None]:
            numbers = chunks_of(0, original.size)
            for first in numbers[:: constants.COMPRESSION_READ_CHUNKS]:
                some = numbers[first : first + constants.COMPRESSION_READ_CHUNKS]
                for number, chunk in (yield from scan.run(partial(read_chunks, original, some))).items():
                    writer.add(chunk, is_cold=number in cold)
                    yield

        async def sync() -> int:
            nonlocal synced
            await file.sync()
            file.forget(0, file.size)
            size, synced = file.size - synced, file.size
            return size

        for _ in write():
            await self._transfer(scan.load())
            await self._pace()
            if file.size - synced >= constants.COMPRESSION_SYNC_BYTES:
                await self._transfer(sync())
                if self._host.spare_bytes <= 0:
                    return None
            if not holder.is_current:
                return None
        writer.finish()
        await self._transfer(sync())
        return writer

    async def _deduplicate(self, best: LayerHolder) -> None:
        """Make all holders share this holder's file. Raises OSError."""
        try:
            self._host.disk.link(best.segment.layers.folder.path(best.info.name), _UNFINISHED)
            await self._distribute(_key_of(best), best.info.crc)
        finally:
            self._remove_unfinished()

    async def _distribute(self, key: _LayerKey, crc: int) -> None:
        """Switch all current holders of the layer to the new file, including forks that were
        created while it was written."""
        group, (_, _, lsn_to, _, _) = key
        holders = [
            holder
            for segment in self._host.segments_in(group)
            if segment.failed is None
            for holder in _holders_of(segment, segment.layers.ending_at(lsn_to))
            if _key_of(holder) == key
        ]
        if all(self._may_compress(holder.segment) for holder in holders):
            for segment, info in holders:
                fits = partial(self._may_compress, segment)
                await self._host.guard(
                    segment, layer_changes.replace_file(segment, info, _UNFINISHED, crc, fits)
                )

    def _remove_unfinished(self) -> None:
        with suppress(OSError):
            self._host.disk.remove(_UNFINISHED)


def _portions(items: Sequence[_T]) -> Iterator[Sequence[_T]]:
    return (
        items[at : at + constants.COMPRESSION_LAYERS_PER_STEP]
        for at in range(0, len(items), constants.COMPRESSION_LAYERS_PER_STEP)
    )


def _holders_of(segment: SegmentStore, layers: Iterable[LayerInfo]) -> list[LayerHolder]:
    """Return a holder for each of these layers that the segment has on its disk."""
    holders = (LayerHolder(segment, info) for info in layers if info.name not in segment.layers.remote)
    return [holder for holder in holders if holder.is_current]


def _searched_in(segment: SegmentStore) -> set[str]:
    """Return the names of the layers that instances may be reading. Raises CorruptPage."""
    layers, timeline = segment.layers, segment.chain.timeline
    if layers.remote:  # an exact answer may need reads from the backup
        return {info.name for info in layers.layers}
    return {info.name for lsn in read_lsns(segment) for info in layers.seen_at(lsn, timeline)}


def _key_of(holder: LayerHolder) -> _LayerKey:
    return holder.segment.id.group, holder.original


def _may_need_step(holders: list[LayerHolder], is_searched: bool) -> bool:
    if not all(holder.is_current for holder in holders):
        return False
    if _have_different_files(holders):
        return True
    if is_searched:
        return holders[0].reader.format == LOG_FORMAT or _is_read_slowly(holders)
    return holders[0].cold_share <= 1 - constants.REWRITE_SHARE_MIN


def _have_different_files(holders: list[LayerHolder]) -> bool:
    """Return whether the holders have different files, because only some have switched to a compressed one."""
    files = {holder.reader.file.number for holder in holders}
    return len(files) > 1 and any(holder.compressed for holder in holders)


def _is_read_slowly(holders: list[LayerHolder]) -> bool:
    """Return whether reads have decompressed much of the layer.

    It may be hot again, because a fork of an earlier time reads its source's history.
    """
    files = list(filter(None, (holder.compressed for holder in holders)))
    return (
        bool(files)
        and sum(file.expanded_bytes for file in files) >= constants.REWRITE_SHARE_MIN * files[0].size
    )
