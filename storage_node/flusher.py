"""Decides when a segment writes its log from memory to a layer. While memory is full, writers wait."""

import asyncio
import random
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

from storage_node.hot_log import SegmentKey
from storage_node.segment_host import SegmentHost
from storage_node.segment_store import SegmentStore
from volume.errors import VolumeBusy
from volume.frame import FrameHeader
from volume.ids import Lsn
from volume.limits import HOT_BYTES_MAX, MIB

_SEGMENT_FLUSH_BYTES: Final = 16 * MIB
_SEGMENT_FLUSH_RECORDS: Final = 32_768
"""All records may be of one page. Reading this page then takes a tenth of a second."""

_FLUSH_SHARE_MIN: Final = 0.5
"""Each node flushes at its own share of these limits. All six copies of a segment get the same log. If all of them wrote a
layer in the same second, commits would have to wait."""

_NODE_FLUSH_BYTES: Final = HOT_BYTES_MAX // 2
_HOT_LOG_FLUSH_BYTES: Final = 2 * HOT_BYTES_MAX

_REST_S: Final = 5.0
_REST_GROWTH_BYTES: Final = MIB // 4
_REST_FLUSH_BYTES: Final = 4 * MIB
"""A segment that has hardly grown for a while flushes at this size. So an idle node holds little memory."""

_REST_FLUSH_RECORDS: Final = 4096
"""An idle node flushes this many records, however small. They may empty pages, whose space only compaction frees."""

_REST_SURPLUS_BYTES: Final = 32 * MIB
"""A few frames can keep a whole file of the hot log, although the rest of it is in layers or belongs to deleted volumes. An
idle node flushes all segments if the files are this much larger than the log in memory."""

_MEMORY_WAIT_S: Final = 5.0
_LOOK_EVERY_BYTES: Final = MIB
"""After this much log the node adds up the memory of its segments. There may be many segments, so not after every frame."""


class Flusher:
    def __init__(self, host: SegmentHost, rng: random.Random) -> None:
        self._host = host
        self._share = rng.uniform(_FLUSH_SHARE_MIN, 1.0)
        self._flushed_at = WeakKeyDictionary[SegmentStore, float]()
        self._size_since = WeakKeyDictionary[SegmentStore, tuple[int, float]]()
        self._bytes_since_look = 0

    @property
    def hot_bytes(self) -> int:
        """Bytes of log in memory. Those of failed segments do not count, because they are never written to layers."""
        return sum(
            segment.memory.size_bytes for segment in self._host.segments.values() if segment.failed is None
        )

    def admits(self, size: int) -> bool:
        """Is there room in memory for this much log? If not, call `wait_for_memory`."""
        self._bytes_since_look += size
        if self._bytes_since_look >= _LOOK_EVERY_BYTES and self.hot_bytes <= HOT_BYTES_MAX:
            self._bytes_since_look = 0
        return self._bytes_since_look < _LOOK_EVERY_BYTES

    async def wait_for_memory(self, frames: list[tuple[FrameHeader, bytes]]) -> None:
        """Return once there is room in memory for these frames. Raises VolumeBusy if that takes too long."""
        if self.admits(sum(len(frame) for _, frame in frames)):
            return
        self._bytes_since_look = 0
        try:
            async with asyncio.timeout(_MEMORY_WAIT_S):
                while self.hot_bytes > HOT_BYTES_MAX:
                    self._host.memory_freed.clear()
                    await self._host.memory_freed.wait()
        except TimeoutError:
            raise VolumeBusy(
                f"append to {self._host.id}: {self.hot_bytes} bytes wait to become layers"
            ) from None

    async def flush_what_is_due(self) -> None:
        """Flush segments with much log in memory, and remove hot log that is in layers."""
        due = self._due()
        for segment in due:
            await self.flush(segment)
        if due:
            self.release_log()

    async def flush(self, segment: SegmentStore) -> None:
        """Write the segment's log from memory to a layer."""
        await self._host.guard(segment, segment.flush(lambda: self._host.end_bulk_file(segment)))
        self._flushed_at[segment] = self._host.clock.monotonic()
        self._host.memory_freed.set()

    def on_start(self) -> None:
        """The node's start counts as a flush. So compaction leaves the time after a start to readers with empty caches."""
        for segment in self._host.segments.values():
            self._flushed_at[segment] = self._host.clock.monotonic()

    def since_flush_s(self, segment: SegmentStore) -> float:
        return self._host.clock.monotonic() - self._flushed_at.get(segment, -inf)

    def _due(self) -> list[SegmentStore]:
        live = [each for each in self._host.segments.values() if each.failed is None and each.can_flush]
        log_bytes = self._host.log.size_bytes
        if log_bytes > _HOT_LOG_FLUSH_BYTES or (
            self._host.rests and log_bytes > self.hot_bytes + _REST_SURPLUS_BYTES
        ):
            return live
        due = [
            segment
            for segment in live
            if segment.memory.size_bytes >= self._share * _SEGMENT_FLUSH_BYTES
            or segment.memory.record_count >= self._share * _SEGMENT_FLUSH_RECORDS
            or self._rests_with_much_log(segment)
            or (self._host.rests and segment.memory.record_count >= _REST_FLUSH_RECORDS)
        ]
        if not due and live and self.hot_bytes > _NODE_FLUSH_BYTES:
            due = [max(live, key=lambda segment: segment.memory.size_bytes)]
        return due

    def _rests_with_much_log(self, segment: SegmentStore) -> bool:
        size, now_s = segment.memory.size_bytes, self._host.clock.monotonic()
        before, since_s = self._size_since.get(segment, (0, now_s))
        if abs(size - before) > _REST_GROWTH_BYTES:
            self._size_since[segment] = size, now_s
            return False
        return size >= _REST_FLUSH_BYTES and now_s - since_s >= _REST_S

    def release_log(self) -> None:
        """Remove files of the hot log whose frames are all in layers."""
        try:
            self._host.log.release(self.released_lsn)
        except OSError as error:
            self._host.fail_all(error)

    def released_lsn(self, key: SegmentKey) -> Lsn:
        """The segment no longer needs its hot log up to here."""
        segment = self._host.segments.get(key)
        return segment.released_lsn if segment is not None else Lsn(2**63)
