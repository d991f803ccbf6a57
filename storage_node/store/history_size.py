"""Measures the history of a node's segments, for the budget that the control plane enforces.

History is the layers that only reads of the past search, and the deltas that the next image will turn into such. A file
that several segments share does not count, because no window of one volume frees it.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from storage_node.compaction.cold_chunks import LayerHolder
from storage_node.layers.coverage import NEWEST, LayerInfo
from storage_node.layers.layer_file import LOG_FORMAT
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.ids import LSN_ZERO, GroupId, Lsn, VolumeId
from volume.timeline import Timeline

_STEPS_MAX: Final = 128
_LAYERS_AT_ONCE: Final = 2000
"""The node serves requests between so many layers."""


class MeasuredHistory(NamedTuple):
    """The history of one volume on this node. proto/storage.proto explains the fields."""

    size_bytes: int
    steps: list[tuple[Lsn, int]]
    few_layers_from: Lsn
    own_bytes: int
    uncompressed_bytes: int


def waiting_bytes(segment: SegmentStore) -> int:
    """Return the size of the segment's own deltas that have no image.

    The deltas of a load are its data. They count only as far as they must overwrite each other, or the newest image.
    """
    layers, others, bulk, image = segment.layers, 0, [], []
    for info in layers.layers:
        if info.kind == "image" or info.lsn_from < layers.inherited_end:
            image = [info] if info.kind == "image" and not layers.remote else []
            break
        if layers.reader(info.name).format == LOG_FORMAT:
            bulk.append(info)
        else:
            others += info.size_bytes
    if not (pages := sum(info.page_count for info in bulk)):
        return others
    both = bulk + [info for info in image if info.page_count]
    overwritten = min(pages, max(0, sum(info.page_count for info in both) - layers.page_span(both)))
    return others + sum(info.size_bytes for info in bulk) * overwritten // pages


def shared_files(segments: Sequence[SegmentStore]) -> set[int]:
    """Return the inode numbers of the files that several of these segments of one group have."""
    if len(segments) <= 1:
        return set()
    holders = Counter(number for it in segments for number, _ in (it.deferral or it.layers).files())
    return {number for number, count in holders.items() if count > 1}


def own_history_bytes(segment: SegmentStore, shared: Collection[int]) -> int:
    """Return the size of the layers that only reads of the past search, without the shared ones."""
    layers = segment.layers
    current = {info.name for info in layers.seen_at(NEWEST, segment.chain.timeline)}
    return sum(
        it.size_bytes for it in layers.layers if it.name not in current and _is_own(segment, it, shared)
    )


def _is_own(segment: SegmentStore, info: LayerInfo, shared: Collection[int]) -> bool:
    layers = segment.layers
    if info.name in layers.remote or info.name not in layers.folder.readers:
        return False
    return not shared or layers.folder.file_number(info) not in shared


def _replaced_layers(layers: Sequence[LayerInfo], timeline: Timeline) -> Iterator[tuple[Lsn, LayerInfo]]:
    """Yield each layer that an image replaces, with the LSN from which reads skip it, in ascending order."""
    seen: list[LayerInfo] = []
    for info in reversed(layers):
        if info.kind == "image" and timeline.counts(info.lsn_to):
            while seen and seen[-1].lsn_from >= info.lsn_from:
                yield info.lsn_to, seen.pop()
        seen.append(info)


async def measure_history(host: SegmentHost, layers_max: int) -> dict[VolumeId, MeasuredHistory]:
    """Return what each start of each volume's window would free."""
    shared_in = cache(lambda group: shared_files(host.segments_in(group)))
    found = {}
    for volume in list(host.volumes):
        segments = [it for it in host.segments_of(volume) if it.layers.layers]
        found[volume] = await _measure(segments, shared_in, layers_max)
    return found


async def _measure(
    segments: Iterable[SegmentStore], shared_in: Callable[[GroupId], set[int]], layers_max: int
) -> MeasuredHistory:
    size, own_bytes, uncompressed, few_layers_from, freed = 0, 0, 0, LSN_ZERO, Counter[Lsn]()
    for segment in segments:
        await asyncio.sleep(0)
        if segment.failed is not None:
            continue
        layers, timeline = segment.layers, segment.chain.timeline
        size, count = size + waiting_bytes(segment), len(layers.layers)
        own_bytes += sum(
            it.size_bytes for it in layers.layers if _is_own(segment, it, shared_in(segment.id.group))
        )
        points = layers.kept_points | segment.retention.kept.points
        pinned = {info.name for point in points for info in layers.seen_at(point, timeline)}
        for visited, (lsn, info) in enumerate(_replaced_layers(layers.layers, timeline), 1):
            size += (own := info.size_bytes * _is_own(segment, info, shared_in(segment.id.group)))
            if own and info.name not in pinned:
                uncompressed += int(own * (1 - LayerHolder(segment, info).cold_share))
            if lsn <= segment.retention.read_floor and info.name not in pinned:
                freed[lsn] += own
                if (count := count - 1) >= layers_max:
                    few_layers_from = max(few_layers_from, lsn)
            if visited % _LAYERS_AT_ONCE == 0:
                await asyncio.sleep(0)
    return MeasuredHistory(size, _few_steps(freed), few_layers_from, own_bytes, uncompressed)


def _few_steps(freed: Counter[Lsn]) -> list[tuple[Lsn, int]]:
    """Add small steps to the next one, so that at most about _STEPS_MAX remain."""
    steps, size, least, last = [], 0, max(1, freed.total() // _STEPS_MAX), max(freed, default=LSN_ZERO)
    for lsn in sorted(freed):
        size += freed[lsn]
        if size >= least or (size and lsn == last):
            steps.append((lsn, size))
            size = 0
    return steps
