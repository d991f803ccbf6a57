"""Prepares the segment of a fork, which starts as the state at some LSN of another segment of this node, its source.

The layers that the fork needs are hard-linked into its directory, so nothing is copied, and the fork reads them without
the source. The layers may contain newer records of the source. The fork's timeline annuls these records, up to a limit
that the source never reaches. The fork's chain continues after the group's last record at or below the LSN.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from storage_node.store.flusher import Flusher
from storage_node.store.segment_store import SegmentStore
from volume.errors import LsnCollected, NotYetComplete, StaleTimeline
from volume.ids import Epoch, Lsn, VolumeId
from volume.limits import BATCH_S
from volume.timeline import Timeline

_POLLS: Final = 10


@dataclass(frozen=True, slots=True)
class SegmentOrigin:
    """The fork point of a segment: an LSN in the source volume's segment of the same group."""

    volume: VolumeId
    lsn: Lsn
    end: Lsn
    """The group's last record at or below `lsn`."""
    source_epoch: Epoch
    """The timeline epoch that the source must have. With an older one, it may hold annulled records below `lsn`."""
    timeline: Timeline
    """The timeline of the fork."""


def _check_source(source: SegmentStore, origin: SegmentOrigin) -> None:
    """Check that the source can be forked at the origin. Raises NotYetComplete, StaleTimeline, LsnCollected."""
    doing = f"fork {source.id} of volume {source.volume} at lsn {origin.lsn}"
    if not source.state.serves:
        raise NotYetComplete(f"{doing}: it is {source.state}")
    if origin.end and source.chain.timeline.epoch < origin.source_epoch:
        raise StaleTimeline(f"{doing}: its timeline is of epoch {source.chain.timeline.epoch}")
    if source.chain.durable_scl < origin.end:
        raise NotYetComplete(f"{doing}: it is complete to {source.chain.durable_scl} of {origin.end}")
    if not source.layers.retains(origin.lsn):
        raise LsnCollected(f"{doing}: kept from {source.layers.retained_from} on")


async def prepare_source(source: SegmentStore, origin: SegmentOrigin, flusher: Flusher) -> None:
    """Ensure that the source's layers contain all log up to the fork point.
    Raises NotYetComplete, StaleTimeline, LsnCollected."""
    for _ in range(_POLLS):  # the writer may be deferring this node's last frames
        if source.chain.durable_scl >= origin.end:
            break
        await asyncio.sleep(2 * BATCH_S / _POLLS)
    _check_source(source, origin)
    await source.materialize()
    if source.flushed_lsn < origin.end:  # the source must flush its log first
        with flusher.priority():
            await flusher.flush(source)
    _check_source(source, origin)
    if source.flushed_lsn < origin.end:
        raise NotYetComplete(f"fork {source.id} at lsn {origin.lsn}: its log is not in layers yet")
