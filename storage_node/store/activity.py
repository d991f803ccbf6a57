"""Tells a node's background tasks which segments have changed, so that idle segments cost them nothing.

A segment wakes when it is added, when log arrives or becomes durable, and with every other change of its state. That puts
it on the work list of each task, which drops it again when nothing is left to do. Work that becomes due without a change,
such as the removal of expired history, is found by a sweep, which visits a fixed number of segments in each round.

A timer for each kind of due work would keep history forever if one kind were overlooked.
"""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice
from typing import Final

from storage_node.log.hot_log import SegmentKey
from storage_node.store.segment_store import SegmentStore

_SWEEP_SEGMENTS: Final = 32

HasWork = Callable[[SegmentStore], object]


class WorkList:
    """The segments that one task has yet to look at. It never holds one that the node has removed."""

    def __init__(self, activity: "Activity") -> None:
        self.segments: Final = dict[SegmentStore, None]()
        self._activity = activity

    def take(self, limit: int | None = None) -> list[SegmentStore]:
        """Remove and return all segments, or those that have waited longest."""
        self._activity.distribute()
        return self._remove_first(limit)

    def take_if(self, has_work: HasWork, limit: int | None) -> list[SegmentStore]:
        """Like `select`, but also remove the segments that it returns."""
        for segment in (found := self.select(has_work, limit)):
            del self.segments[segment]
        return found

    def _remove_first(self, count: int | None) -> list[SegmentStore]:
        first = list(islice(self.segments, count))
        if len(first) == len(self.segments):
            self.segments.clear()  # which also frees the memory
        else:
            for segment in first:
                del self.segments[segment]
        return first

    def keep(self, segment: SegmentStore) -> None:
        """Put the segment on this list, although it may not have changed."""
        if self._activity.hosts(segment):
            self.segments[segment] = None

    def select(self, has_work: HasWork, limit: int | None = None) -> list[SegmentStore]:
        """Return the segments with work, and drop the others. With a limit, successive calls take turns among them."""
        self._activity.distribute()
        found: list[SegmentStore] = []
        seen = 0
        for segment in self.segments:
            if len(found) == limit:
                break
            seen += 1
            if has_work(segment):
                found.append(segment)
        self._remove_first(seen)
        self.segments.update(dict.fromkeys(found))
        return found


class Activity:
    """The work lists of one node. Waking a segment is one dictionary update, because every commit does it."""

    def __init__(self, segments: Mapping[SegmentKey, SegmentStore]) -> None:
        self._segments = segments
        self._woken: dict[SegmentStore, None] = {}
        self._lists: list[WorkList] = []
        self._on_removed: list[Callable[[SegmentStore], object]] = []

    def work_list(self) -> WorkList:
        """Return a new list, which begins with all segments."""
        self._lists.append(work := WorkList(self))
        work.segments.update(dict.fromkeys(self._segments.values()))
        return work

    def when_removed(self, call: Callable[[SegmentStore], object]) -> None:
        self._on_removed.append(call)

    def hosts(self, segment: SegmentStore) -> bool:
        return self._segments.get(segment.key) is segment

    def add(self, segment: SegmentStore) -> None:
        segment.condition.wake_with(partial(self._woken.setdefault, segment))
        segment.condition.wake()

    def remove(self, segment: SegmentStore) -> None:
        segment.condition.wake_with(None)
        self._woken.pop(segment, None)
        for work in self._lists:
            work.segments.pop(segment, None)
        for call in self._on_removed:
            call(segment)

    def distribute(self) -> None:
        if self._woken:
            for work in self._lists:
                work.segments.update(self._woken)
            self._woken.clear()


class Sweep:
    """Visits all segments in turn. On a small node, each step returns all of them."""

    def __init__(self, segments: Mapping[SegmentKey, SegmentStore]) -> None:
        self._segments = segments
        self._left: list[SegmentKey] = []

    def step(self) -> list[SegmentStore]:
        self._left = self._left or list(self._segments)[::-1]
        keys = [self._left.pop() for _ in range(min(len(self._left), _SWEEP_SEGMENTS))]
        return [self._segments[key] for key in keys if key in self._segments]
