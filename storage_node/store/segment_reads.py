"""Reads a segment: pages for instances, the log's tail for writers, and log for peers."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import accumulate

from storage_node.layers.native_search import search_natively
from storage_node.segment.chain import TailReport, key_runs, keys_in, report
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, LsnCollected, NotYetComplete, VolumeBusy
from volume.ids import Lsn, PageNumber
from volume.limits import GOSSIP_REPLY_BYTES_MAX
from volume.packed_pages import PackedPages
from volume.page_parts import PageParts


class NotMaterialized(VolumeBusy):
    """A read of a deferred segment. It can be repeated once the segment is materialized."""


def read_pages(
    segment: SegmentStore,
    pages: Sequence[PageNumber],
    read_lsn: Lsn,
    required_scl: Lsn,
    *,
    in_blocks: bool = True,
) -> PackedPages:
    """Return the images and the records of the pages. Raises NotYetComplete, LsnCollected, CorruptPage."""
    _check_readable(segment, pages[0], read_lsn, required_scl)
    found, newer = segment.memory.look_up(pages, read_lsn)
    missing = [page for page in pages if page not in found] if found else pages
    search = segment.layers.search(missing, read_lsn, segment.chain.timeline, newer)
    segment.planner.count_lookups(
        len(missing) * len(segment.layers.seen_at(read_lsn, segment.chain.timeline))
    )
    blocks, crcs, singles = search.packed() if in_blocks else search.packed_singly(missing)
    for page in newer:
        if page in singles and not singles[page].records:
            segment.memory.hot_pages.remember(page, singles[page])
    return PackedPages(blocks, crcs, {**singles, **found})


def read_natively(
    segment: SegmentStore, id: int, pages: list[PageNumber], read_lsn: Lsn, required_scl: Lsn
) -> bytes | None:
    """Like `read_pages`, but in C, and returning the encoded reply. Return None if `read_pages` must serve the read."""
    _check_readable(segment, pages[0], read_lsn, required_scl)
    timeline, in_memory = segment.chain.timeline, segment.memory.look_up(pages, read_lsn)

    def read_singly(unusual: list[PageNumber]) -> Mapping[PageNumber, PageParts]:
        return read_pages(segment, unusual, read_lsn, required_scl, in_blocks=False).singles

    layers = segment.layers.search_handles(read_lsn, timeline)
    if reply := search_natively(id, pages, in_memory, layers, read_lsn, timeline, read_singly):
        segment.planner.count_lookups((len(pages) - len(in_memory[0])) * len(layers))
    return reply


def _check_readable(segment: SegmentStore, page: PageNumber, read_lsn: Lsn, required_scl: Lsn) -> None:
    if (scl := segment.chain.durable_scl) < required_scl:
        raise NotYetComplete(f"read {segment.id}: it is complete to {scl} of {required_scl}")
    if not segment.layers.retains(read_lsn):
        if segment.lacks_history:
            raise NotYetComplete(f"read {segment.id} at lsn {read_lsn}: its history is still being copied")
        raise LsnCollected(f"read page {page} at lsn {read_lsn}: kept from {segment.layers.retained_from} on")
    if segment.deferral is not None:
        raise NotMaterialized(f"read {segment.id}: it has no layers yet")


async def prepare_tail(segment: SegmentStore) -> None:
    """Load from the layers what `report_tail` needs."""
    with segment.condition.detecting_corruption():
        await segment.layers.deltas.read_runs(segment.layers.log_layers_after(segment.chain.known_vdl))
    segment.check()  # a segment that was dropped meanwhile has no layers, and its tail would appear empty


def report_tail(segment: SegmentStore) -> TailReport:
    """Report the log above the known VDL. The caller syncs the log in memory."""
    chain, layers, vdl = segment.chain, segment.layers, segment.chain.known_vdl
    frames = [*segment.memory.frames_after(vdl), *chain.buffered_frames]
    with segment.condition.detecting_corruption():
        in_layers = layers.deltas.runs_in(layers.log_layers_after(vdl))
        return report([*in_layers, *key_runs(keys_in(frames))], chain.scl, vdl)


def frames_after(
    segment: SegmentStore, lsn: Lsn, room: int = GOSSIP_REPLY_BYTES_MAX, *, for_repair: bool = False
) -> tuple[bytes, Lsn]:
    """Return about `room` bytes of log above `lsn` for a peer, and the LSN at which our log begins."""
    log_start = segment.layers.log_start
    if lsn < log_start:
        return b"", log_start
    found: list[bytes] = []
    if lsn < segment.flushed_lsn:
        segment.condition.wake()  # housekeeping frees the cached frames
        try:
            found = segment.peer_log.frames_after(lsn, segment.chain)
        except (CorruptPage, OSError) as error:
            if for_repair:
                raise CorruptPage(f"send log of {segment.id}: {error}") from error
            raise segment.condition.mark_corrupt(error) from error
    if not found:
        found = [*segment.memory.frames_after(lsn), *segment.chain.buffered_frames]
    ends = list(accumulate(map(len, found)))
    return b"".join(found[: bisect_left(ends, room) + 1]), log_start
