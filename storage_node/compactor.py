"""Compacts the node's layers, segment by segment, while commits and reads leave time for it.

After each millisecond of work compaction rests, for longer if the node has more to serve (`rest_after`). It stops while
an instance opens a volume: clients wait for that, and opening a volume reads thousands of pages at once.
"""

import asyncio
from operator import attrgetter
from typing import Final

from runtime.clock import RESTING_TICK_S, until_tick
from runtime.events import get_logger
from storage_node.flusher import Flusher
from storage_node.layers.compaction import Plan, write_image
from storage_node.layers.layer_file import BLOCKS_FORMAT, KIND_IMAGE, LayerWriter
from storage_node.segment_host import SegmentHost
from storage_node.segment_store import SegmentStore
from volume.limits import MIB, RESERVE_BYTES

events = get_logger("storage_node.compactor")

_TICK_S: Final = 0.1
_IDLE_TICK_S: Final = 1.0
"""How often the compactor looks for work: while there is some, and while there is none."""

_SLICE_S: Final = 0.001
_SLICE_STEPS: Final = 16
"""A slice of work ends after this time or this many steps, whichever comes first."""

_PAUSE_S: Final = 0.03
"""After a slice, while log comes: compaction takes a thirtieth of a core. Six nodes may share one machine."""

_READS_FACTOR: Final = 50
_QUIET_FACTOR: Final = 9
"""While the node serves nobody, compaction still takes only a tenth of a core: other processes here may be busy."""

_MANY_PAGES: Final = 32
"""If more pages than this were read since the last slice, somebody waits for a scan or for a recovery."""

_CALM_S: Final = 30.0
"""Deltas become images once no new delta has come for this long. Until then, processors and disk are free for commits."""

_WORTH_LOOKS: Final = 4
"""Deltas wait no longer once readers have searched this many layers for each page that the new image would have."""

_BACKLOG_LAYERS: Final = 256
_STILL_COMING_S: Final = 5.0
"""If more deltas than this wait, and a new one came in the last seconds, compaction must not fall further behind."""

_OPENING_S: Final = 10.0
"""A new writer may still be starting for this long after it has asked for a promise."""

_HISTORY_BYTES: Final = 2 * RESERVE_BYTES
"""With less free space than this, old history is removed. Only with even less space, tables may no longer grow."""

_SYNC_BYTES: Final = 8 * MIB
"""A large layer is synced in portions: one sync of the whole layer would delay the syncs of the hot log."""


def rest_after(worked_s: float, *, log_came: bool, pages_read: int, is_behind: bool) -> float:
    """How long compaction rests after it has worked for `worked_s`, given what the node served meanwhile."""
    many_reads = pages_read > _MANY_PAGES
    if is_behind:
        return worked_s if many_reads else 0.0
    if many_reads:
        return max(_PAUSE_S, _READS_FACTOR * worked_s)
    if log_came or pages_read:
        return _PAUSE_S
    return min(_PAUSE_S, _QUIET_FACTOR * worked_s)


class Compactor:
    def __init__(self, host: SegmentHost, flusher: Flusher) -> None:
        self._flusher = flusher
        self._host = host
        self._clock = host.clock
        self._opening_until_s = 0.0
        self._slice_began_s = 0.0
        self._slice_steps = 0
        self._seen = 0, 0
        """Batches and pages that the node had served when the last slice ended."""

    def on_opening(self) -> None:
        """Called when an instance begins to open a volume that has segments here."""
        self._opening_until_s = self._clock.monotonic() + _OPENING_S

    async def run(self) -> None:
        found_work = False
        while True:
            idle_s = until_tick(RESTING_TICK_S) if self._host.rests else _IDLE_TICK_S
            await asyncio.sleep(_TICK_S if found_work else idle_s)
            found_work = False
            for segment in list(self._host.segments.values()):
                if segment.failed is None:
                    layers = segment.layers.layers
                    self._begin_slice()
                    await self._host.guard(segment, self.compact(segment))
                    found_work |= segment.layers.layers is not layers
                    if self._worked_s > _PAUSE_S:  # after a start, even planning reads layers
                        await asyncio.sleep(_PAUSE_S)
            retired = sum(segment.layers.retired_bytes for segment in self._host.segments.values())
            if self._host.free_bytes + retired < _HISTORY_BYTES:
                self._shorten_history()

    def _shorten_history(self) -> None:
        """Remove some history of the segment with the largest layers. The next look shows whether that was enough."""
        for segment in sorted(
            self._host.segments.values(), key=attrgetter("layers.size_bytes"), reverse=True
        ):
            if segment.failed is None and (begins := segment.retention.shorten(segment.layers)) is not None:
                events.warning(
                    "history.shortened",
                    node=self._host.id,
                    volume=segment.volume,
                    segment=str(segment.id),
                    begins=begins,
                    free_bytes=self._host.free_bytes,
                )
                return

    async def compact(self, segment: SegmentStore) -> None:
        """Do the most useful step for this segment, if there is one. Raises CorruptPage, SegmentFailed, OSError."""
        segment.retention.expire_pins(self._clock.monotonic())
        wanted = segment.worth_doing()
        if wanted is None or (wanted.kind == "images" and self._can_wait(segment, wanted)):
            return
        if wanted.kind == "drop":
            await segment.finish(wanted, None)
            return
        if self._host.spare_bytes < sum(info.size_bytes for info in wanted.inputs):
            return  # the remaining space is for the log
        timeline = segment.chain.timeline
        format = self._image_format(segment)
        with segment.layers.new_layer(KIND_IMAGE, wanted.lsn_from, wanted.lsn_to, format) as writer:
            if (
                await self._write(writer, segment, wanted)
                and segment.chain.timeline is timeline
                and format <= self._image_format(segment)
            ):
                await segment.finish(wanted, writer)

    def _image_format(self, segment: SegmentStore) -> int:
        """The best format that all members can read. A member may join while an image is written."""
        return min(BLOCKS_FORMAT, self._host.formats.readable_in(segment.place))

    def _can_wait(self, segment: SegmentStore, images: Plan) -> bool:
        return (
            len(images.inputs) <= _BACKLOG_LAYERS
            and self._flusher.since_flush_s(segment) < _CALM_S
            and segment.layer_lookups < _WORTH_LOOKS * sum(info.page_count for info in images.inputs)
        )

    async def _write(self, writer: LayerWriter, segment: SegmentStore, wanted: Plan) -> bool:
        """Write the image. False if a peer's layers have replaced the inputs meanwhile."""
        synced = 0
        known = segment.layers.layers
        self._begin_slice()
        for count, _ in enumerate(write_image(writer, segment.layers, wanted, segment.chain.timeline)):
            self._slice_steps += 1
            if count == 0 or self._slice_steps >= _SLICE_STEPS or self._worked_s >= _SLICE_S:
                await self._give_way(segment)
            if writer.file.size - synced >= _SYNC_BYTES:
                synced = writer.file.size
                await writer.file.sync()
            if segment.layers.layers is not known:
                known = segment.layers.layers
                if not segment.layers.holds(wanted.inputs):
                    return False
        return True

    @property
    def _worked_s(self) -> float:
        return self._clock.monotonic() - self._slice_began_s

    async def _give_way(self, segment: SegmentStore) -> None:
        """Rest, so that the node can serve others."""
        host, (batches, pages) = self._host, self._seen
        rest_s = rest_after(
            self._worked_s,
            log_came=host.batches != batches,
            pages_read=host.pages_read - pages,
            is_behind=segment.layers.deltas_behind > _BACKLOG_LAYERS
            and self._flusher.since_flush_s(segment) < _STILL_COMING_S,
        )
        await asyncio.sleep(max(rest_s, self._opening_until_s - self._clock.monotonic()))
        self._begin_slice()

    def _begin_slice(self) -> None:
        self._seen = self._host.batches, self._host.pages_read
        self._slice_began_s = self._clock.monotonic()
        self._slice_steps = 0
