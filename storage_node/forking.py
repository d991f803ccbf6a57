"""Prepares a fork's segment, which begins as another segment of this node, its source, was at some LSN.

The layers that the fork needs are linked into its folder. So nothing is copied, and the fork does not need the source to
read them. The layers may have newer records of the source. The fork's timeline annuls these records, up to a limit that
the source never reaches. The fork's chain continues after the group's last record at or below the LSN.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from storage_node.flusher import Flusher
from storage_node.segment_store import SegmentStore
from volume.errors import LsnCollected, NotYetComplete, StaleTimeline
from volume.ids import Epoch, Lsn, VolumeId
from volume.limits import BATCH_S
from volume.timeline import Timeline

_LOOKS: Final = 10


@dataclass(frozen=True, slots=True)
class SegmentOrigin:
    """Where a fork's segment begins: at an LSN of the source's segment of the same group."""

    volume: VolumeId
    lsn: Lsn
    end: Lsn
    """The group's last record at or below `lsn`."""
    source_epoch: Epoch
    """A source with an older timeline may have log below `lsn` that does not count."""
    timeline: Timeline
    """The timeline of the fork."""


def _check_source(source: SegmentStore, origin: SegmentOrigin) -> None:
    """Can a fork begin here? Raises NotYetComplete, StaleTimeline, LsnCollected."""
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
    """Return when the source's layers have all log of the fork. Raises NotYetComplete, StaleTimeline, LsnCollected."""
    for _ in range(_LOOKS):  # the writer may be deferring this node's last frames
        if source.chain.durable_scl >= origin.end:
            break
        await asyncio.sleep(2 * BATCH_S / _LOOKS)
    _check_source(source, origin)
    if source.flushed_lsn < origin.end:  # the source writes its log to layers first
        await flusher.flush(source)
        _check_source(source, origin)
    if source.flushed_lsn < origin.end:
        raise NotYetComplete(f"fork {source.id} at lsn {origin.lsn}: its log is not in layers yet")
