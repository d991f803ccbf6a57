"""Decides when a segment flushes its log from memory to a delta layer. While memory is full, writers wait."""

import asyncio
import random
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from itertools import islice
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

from storage_node.log.hot_log import SegmentKey
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import VolumeBusy
from volume.frame import FrameHeader
from volume.ids import Lsn
from volume.limits import HOT_BYTES_MAX, MIB, RESERVE_BYTES

_SEGMENT_FLUSH_BYTES: Final = 16 * MIB
_SEGMENT_FLUSH_RECORDS: Final = 32_768
"""All records may belong to one page. Reading that page then takes a tenth of a second."""

_SUSTAINED_DELTAS: Final = 4
_SUSTAINED_FACTOR: Final = 2
"""While more deltas of small commits wait for an image, both limits grow by this factor. After random writes, a cold read
searches every delta, and a step of compaction rewrites most of the segment however small its deltas are."""

_FLUSH_SHARE_MIN: Final = 0.5
"""Each node flushes at its own random fraction of these limits. All six copies of a segment receive the same log, and
if all of them flushed in the same second, commits would stall."""

_NODE_FLUSH_BYTES: Final = HOT_BYTES_MAX // 2
_HOT_LOG_FLUSH_BYTES: Final = 2 * HOT_BYTES_MAX

_SEGMENTS_PER_FACTOR: Final = 8
"""Both limits are multiplied by the number of segments with log, divided by this, as far as the node's budget allows.
Otherwise their deltas would be tiny. With few segments, more log would only make a restart slower."""

_OLDEST_MAX: Final = 32
"""To shorten the hot log, a round flushes this many segments. A full one does not wait for thousands."""

_IDLE_S: Final = 5.0
_IDLE_GROWTH_BYTES: Final = MIB // 4
_IDLE_FLUSH_BYTES: Final = 4 * MIB
"""A segment that has hardly grown for a while flushes at this size, so that an idle node uses little memory."""

_IDLE_FLUSH_RECORDS: Final = 4096
"""An idle node flushes this many records, however small. They may empty pages, whose space only compaction frees."""

_IDLE_SURPLUS_BYTES: Final = 32 * MIB
"""A few frames can retain a whole hot log file, although the rest of it is in layers or belongs to deleted volumes. An
idle node flushes all segments if the files are this much larger than the log in memory."""

_MEMORY_WAIT_S: Final = 5.0
_CHECK_EVERY_BYTES: Final = MIB
"""The node recomputes its segments' total memory after this much log.
With many segments, doing so per frame would be slow."""


class Flusher:
    """Flushes the node's segments, applies backpressure while memory is full, and truncates the hot log."""

    def __init__(self, host: SegmentHost, rng: random.Random) -> None:
        self.priority: Callable[[], AbstractContextManager[None]] = nullcontext
        """Surrounds a flush for which a client waits. A node with a process of its own raises its CPU priority."""
        self._host = host
        self._share = rng.uniform(_FLUSH_SHARE_MIN, 1.0)
        self._flushed_at = WeakKeyDictionary[SegmentStore, float]()
        self._size_since = WeakKeyDictionary[SegmentStore, tuple[int, float]]()
        self._bytes_since_check = 0
        self._uncounted = host.activity.work_list()
        self._may_be_due = host.activity.work_list()
        self._sizes: dict[SegmentStore, int] = {}
        """The healthy segments with log in memory, and its size when it was last counted. The oldest log is first."""
        self._total_bytes = 0
        host.activity.when_removed(lambda segment: self._count(segment, 0))

    @property
    def hot_bytes(self) -> int:
        """The size of the log in memory. Failed segments are excluded, because they are never flushed."""
        for segment in self._uncounted.take():
            self._count(segment, segment.memory.size_bytes if segment.failed is None else 0)
        return self._total_bytes

    @property
    def _bytes_max(self) -> int:
        return self._host.budget.log_factor * HOT_BYTES_MAX

    def _factor(self) -> int:
        factor = min(self._host.budget.log_factor, len(self._sizes) // _SEGMENTS_PER_FACTOR)
        # The disk's reserve is sized for the smallest limits.
        return factor if factor > 1 and self._host.free_bytes > 2 * factor * RESERVE_BYTES else 1

    def _count(self, segment: SegmentStore, size: int) -> None:
        self._total_bytes += size - self._sizes.get(segment, 0)
        if size:
            self._sizes[segment] = size
        else:
            self._sizes.pop(segment, None)

    def admits(self, size: int) -> bool:
        """Count this much log, and return whether memory has space for it. If not, call `wait_for_memory`."""
        self._bytes_since_check += size
        if self._bytes_since_check >= _CHECK_EVERY_BYTES and self.hot_bytes <= self._bytes_max:
            self._bytes_since_check = 0
        return self._bytes_since_check < _CHECK_EVERY_BYTES

    async def wait_for_memory(self, frames: list[tuple[FrameHeader, bytes]]) -> None:
        """Wait until memory has space for these frames. Raises VolumeBusy on timeout."""
        if self.admits(sum(len(frame) for _, frame in frames)):
            return
        self._bytes_since_check = 0
        try:
            async with asyncio.timeout(_MEMORY_WAIT_S):
                while self.hot_bytes > self._bytes_max:
                    self._host.memory_freed.clear()
                    await self._host.memory_freed.wait()
        except TimeoutError:
            raise VolumeBusy(
                f"append to {self._host.id}: {self.hot_bytes} bytes wait to become layers"
            ) from None

    async def flush_what_is_due(self) -> None:
        """Flush the segments that are due, and remove the hot log files that are then in layers."""
        due = self._due()
        for segment in due:
            await self.flush(segment)
        if due:
            self.release_log()

    async def flush(self, segment: SegmentStore) -> None:
        """Write the segment's log from memory to a layer."""
        await self._host.guard(segment, segment.flush(lambda: self._host.log.end_bulk_file(segment.key)))
        self._flushed_at[segment] = self._host.clock.monotonic()
        self._size_since.pop(segment, None)
        self._count(segment, 0)
        segment.condition.wake()
        self._host.memory_freed.set()

    def on_start(self) -> None:
        """Count the node's start as a flush, so that compaction stays out of the way of readers with cold caches."""
        for segment in self._host.segments.values():
            self._flushed_at[segment] = self._host.clock.monotonic()

    def since_flush_s(self, segment: SegmentStore) -> float:
        return self._host.clock.monotonic() - self._flushed_at.get(segment, -inf)

    def _due(self) -> list[SegmentStore]:
        log_bytes, hot_bytes, is_idle = self._host.log.size_bytes, self.hot_bytes, self._host.is_idle
        factor = self._factor()
        due = [
            segment
            for segment in self._may_be_due.select(self._has_much_log)
            if self._is_full(segment)
            or self._is_idle_with_much_log(segment)
            or (is_idle and segment.memory.record_count >= _IDLE_FLUSH_RECORDS)
        ]
        due = due or self._largest(hot_bytes - factor * _NODE_FLUSH_BYTES)
        has_surplus = is_idle and log_bytes > hot_bytes + _IDLE_SURPLUS_BYTES
        if has_surplus or log_bytes > factor * _HOT_LOG_FLUSH_BYTES:
            due += islice((each for each in self._sizes if each.can_flush), _OLDEST_MAX)
        return list(dict.fromkeys(due))

    def _largest(self, excess_bytes: int) -> list[SegmentStore]:
        """Return the fewest segments whose flush frees this much memory."""
        found = []
        for segment in sorted(self._sizes, key=self._sizes.__getitem__)[::-1] if excess_bytes > 0 else ():
            if excess_bytes > 0 and segment.can_flush:
                found.append(segment)
                excess_bytes -= self._sizes[segment]
        return found

    def _has_much_log(self, segment: SegmentStore) -> bool:
        """Return whether the segment may become due without more log."""
        memory = segment.memory
        is_large = memory.size_bytes >= _IDLE_FLUSH_BYTES or memory.record_count >= _IDLE_FLUSH_RECORDS
        return segment.failed is None and segment.can_flush and (is_large or self._is_full(segment))

    def _is_full(self, segment: SegmentStore) -> bool:
        memory = segment.memory
        filled = max(memory.size_bytes / _SEGMENT_FLUSH_BYTES, memory.record_count / _SEGMENT_FLUSH_RECORDS)
        if filled < self._share:
            return False
        backlog = segment.layers.backlog
        is_sustained = backlog.deltas - len(backlog.bulk) > _SUSTAINED_DELTAS
        if is_sustained and not self._host.log.has_bulk_file(segment.key):
            return filled >= _SUSTAINED_FACTOR * self._share
        return True

    def _is_idle_with_much_log(self, segment: SegmentStore) -> bool:
        size, now_s = segment.memory.size_bytes, self._host.clock.monotonic()
        before, since_s = self._size_since.get(segment, (0, now_s))
        if abs(size - before) > _IDLE_GROWTH_BYTES:
            self._size_since[segment] = size, now_s
            return False
        return size >= _IDLE_FLUSH_BYTES and now_s - since_s >= _IDLE_S

    def release_log(self) -> None:
        """Remove the hot log files whose frames are all in layers."""
        try:
            self._host.log.release(self.released_lsn)
        except OSError as error:
            self._host.fail_all(error)

    def released_lsn(self, key: SegmentKey) -> Lsn:
        """Return the LSN up to which the segment no longer needs the hot log."""
        segment = self._host.segments.get(key)
        return segment.manifest.released_lsn if segment is not None else Lsn(2**63)
