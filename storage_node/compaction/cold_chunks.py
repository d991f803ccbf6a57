"""Decides which chunks of a layer are cold, which means that only historical reads need them.

Instances read a segment's newest state, or an LSN that they have pinned. A layer that none of these reads searches is
entirely cold. A bulk delta is searched for as long as it has no image, but its overwritten pages are cold: about half
of a load is the engine's log, whose files are soon reused. Everything else is hot, so a scan never waits for zstd.

Compressing live pages too would save a fifth of their space for random text, but add about 1.2 ms of CPU time
to each MB of a scan.
"""

from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import NamedTuple

from storage_node.compaction import constants
from storage_node.layers.compressed_file import CompressedFile, chunks_of
from storage_node.layers.coverage import NEWEST, Identity, LayerInfo
from storage_node.layers.layer_file import LOG_FORMAT, IndexEntry, LayerReader
from storage_node.store.segment_store import SegmentStore
from volume.ids import Lsn

Throttle = Callable[[], Awaitable[None]]
"""A throttle that is awaited after each small step of work. It sleeps when a pause is due."""


class LayerHolder(NamedTuple):
    """A segment and one of its layers. Forks share layer files with their source, so a file can have several holders."""

    segment: SegmentStore
    info: LayerInfo

    @property
    def is_current(self) -> bool:
        return self.segment.failed is None and self.info.name in self.segment.layers.folder.readers

    @property
    def reader(self) -> LayerReader:
        return self.segment.layers.reader(self.info.name)

    @property
    def compressed(self) -> CompressedFile | None:
        content = self.reader.content
        return content if isinstance(content, CompressedFile) else None

    @property
    def cold_share(self) -> float:
        """The share of the layer that was cold when its file was written."""
        return file.cold_share if (file := self.compressed) else 0.0

    @property
    def original(self) -> Identity:
        """The identity that the layer had before it was compressed."""
        info, file = self.info, self.compressed
        return (info.kind, info.lsn_from, info.lsn_to, file.size, file.crc) if file else info.identity


def read_lsns(segment: SegmentStore) -> list[Lsn]:
    """Return the LSNs at which instances may be reading the segment."""
    return [NEWEST, *sorted(lsn for lsn in segment.retention.kept.points if segment.layers.retains(lsn))]


def reads_through(holders: Sequence[LayerHolder]) -> Iterator[tuple[SegmentStore, Lsn, Sequence[LayerInfo]]]:
    """For each read that searches the layer, yield its segment, its LSN, and the layers that it searches first."""
    for segment, info in holders:
        for lsn in read_lsns(segment):
            seen = segment.layers.seen_at(lsn, segment.chain.timeline)
            if (at := _index_of(info, seen)) is not None:
                yield segment, lsn, seen[:at]


def _index_of(info: LayerInfo, newest_first: Sequence[LayerInfo]) -> int | None:
    """Find the layer's position by binary search, because this runs for every layer of every clone."""
    at = bisect_left(newest_first, -info.lsn_to, key=lambda each: -each.lsn_to)
    while at < len(newest_first) and newest_first[at].lsn_to == info.lsn_to:
        if newest_first[at].name == info.name:
            return at
        at += 1
    return None


def seems_colder(holders: Sequence[LayerHolder]) -> bool:
    """Estimate from a sample of its pages whether a bulk delta is worth rewriting. Raises CorruptPage."""
    with holders[0].segment.condition.detecting_corruption():
        entries = list(holders[0].reader.entries())
    sample = entries[:: max(1, len(entries) // constants.COLD_SAMPLE_PAGES)]
    needed = (holders[0].cold_share + constants.REWRITE_SHARE_MIN) * len(sample)
    return len(_overwritten(holders, sample, needed)) >= needed


async def cold_chunks(holders: Sequence[LayerHolder], pace: Throttle) -> set[int] | None:
    """Return the numbers of the layer's cold chunks, or None if a holder has dropped it meanwhile. Raises CorruptPage."""
    reader = holders[0].reader
    if not any(reads_through(holders)):
        return set(chunks_of(0, reader.content.size))
    if reader.format != LOG_FORMAT:
        return set()
    with holders[0].segment.condition.detecting_corruption():
        entries = list(reader.entries())
    cold, hot = set[int](), set[int]()
    for at in range(0, len(entries), constants.COLD_PAGES_PER_STEP):
        portion = entries[at : at + constants.COLD_PAGES_PER_STEP]
        overwritten = set(_overwritten(holders, portion, 1))
        for entry in portion:
            (cold if entry in overwritten else hot).update(chunks_of(entry.offset, entry.size))
        await pace()
        if not all(holder.is_current for holder in holders):
            return None
    return cold - hot - set(chunks_of(reader.index_offset, reader.content.size))


def _overwritten(
    holders: Sequence[LayerHolder], entries: list[IndexEntry], needed: float
) -> list[IndexEntry]:
    """Return the entries whose pages every read resolves in newer layers. Stop early once fewer than `needed` remain."""
    for segment, lsn, newer in reads_through(holders):
        with segment.condition.detecting_corruption():
            pages = [entry.page for entry in entries]
            open_pages = set(
                segment.layers.search(pages, lsn, segment.chain.timeline, among=newer).incomplete
            )
        entries = [entry for entry in entries if entry.page not in open_pages]
        if len(entries) < needed:
            break
    return entries
