"""Finds the pages of a segment that have changed since an LSN, so that an instance can invalidate its local cache.

The result may be a superset of the changed pages. It comes from the log in memory and the indexes of the delta layers.
"""

import asyncio
from itertools import islice
from typing import Final

from storage_node.store.segment_store import SegmentStore
from volume.errors import LsnCollected, NotYetComplete
from volume.frame import HEADER_SIZE
from volume.ids import Lsn, PageNumber
from volume.redo_record import split_records

_ENTRIES_MAX: Final = 2_000_000
"""More index entries would take seconds to read, and their pages might not fit into one message."""

_INDEX_BLOCKS_PER_STEP: Final = 32
_FRAMES_PER_STEP: Final = 50


async def pages_changed(segment: SegmentStore, since: Lsn, required_scl: Lsn) -> set[PageNumber]:
    """Return the pages with a record above `since`. Raises NotYetComplete, LsnCollected, CorruptPage."""
    layers, doing = segment.layers, f"find changes of {segment.id} since lsn {since}"
    if segment.group_slot.filling or segment.chain.durable_scl < required_scl:
        raise NotYetComplete(f"{doing}: it is complete to {segment.chain.durable_scl} of {required_scl}")
    if not segment.chain.timeline.counts(since):
        raise LsnCollected(f"{doing}: this LSN is annulled")
    if since < layers.log_start:
        raise LsnCollected(f"{doing}: the log begins at {layers.log_start}")
    # Both are read without yielding in between, because a flush moves log from memory to a new delta.
    frames, deltas = segment.memory.frames_after(since), list(layers.log_layers_after(since))
    if sum(info.page_count for info in deltas) > _ENTRIES_MAX:
        raise LsnCollected(f"{doing}: there are too many")
    found = await _in_frames(frames)
    for info in deltas:
        found |= await _in_delta(segment, info.name, since)
    return found


async def _in_frames(frames: list[bytes]) -> set[PageNumber]:
    found = set[PageNumber]()
    for count, frame in enumerate(frames, 1):
        found.update(page for page, _ in split_records(frame, HEADER_SIZE))
        if count % _FRAMES_PER_STEP == 0:
            await asyncio.sleep(0)
    return found


async def _in_delta(segment: SegmentStore, name: str, since: Lsn) -> set[PageNumber]:
    found, blocks = set[PageNumber](), None
    while any(info.name == name for info in segment.layers.layers):
        blocks = blocks or segment.layers.reader(name).pages_changed_after(since)
        if not (some := list(islice(blocks, _INDEX_BLOCKS_PER_STEP))):
            return found
        found.update(*some)
        await asyncio.sleep(0)
    raise LsnCollected(f"find changes of {segment.id}: layer {name} was removed meanwhile")
