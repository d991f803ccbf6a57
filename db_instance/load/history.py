"""An instance's load over time: the latest minutes in steps of five seconds in memory, and a day on disk."""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final

from cluster.load import KEEP_S, LoadKey, LoadSummary, heaviest
from db_instance.load.files import LoadFiles, LoadInterval
from runtime.files.disk_threads import DiskThreads
from runtime.loops import ErrorLog

_STEP_S: Final = 5
_WRITE_TIMEOUT_S: Final = 2.0
"""Sampling continues after this time, and the write completes later."""
_MINUTES_MAX: Final = 16
_ENTRIES_MAX: Final = 50
"""A step or a minute keeps this many pairs of wait event and statement. The rest count only by wait event."""


class LoadHistory:
    """Sums samples into steps, and stores the current minute after each step. A crash loses one step at most."""

    def __init__(self, files: LoadFiles) -> None:
        self._files = files
        self._minutes: deque[list[LoadInterval]] = deque(maxlen=_MINUTES_MAX)
        """The steps of each minute. A minute without load has no entry."""
        self._writer, self._readers = DiskThreads(1, _WRITE_TIMEOUT_S), DiskThreads(2)
        self._is_saved = True
        self._pruned_s = 0.0
        self._errors = ErrorLog("load.not_saved", OSError)

    async def add(self, sample: LoadInterval) -> None:
        last = self._minutes[-1][-1] if self._minutes else None
        is_same_step = last is not None and last.end_s // _STEP_S == sample.end_s // _STEP_S
        if not is_same_step:
            await self.save()
        if not sample.session_s:
            return
        self._is_saved = False
        if last is None or last.end_s // 60 != sample.end_s // 60:
            self._minutes.append([sample])
        elif is_same_step:
            self._minutes[-1][-1] = _merged([last, sample])
        else:
            self._minutes[-1].append(sample)

    async def save(self) -> None:
        """Store the current minute if it has changed."""
        if not self._is_saved:
            self._is_saved = True
            with self._errors:
                await self._writer.run(partial(self._write, list(self._minutes[-1])))

    def _write(self, steps: list[LoadInterval]) -> None:
        minute = _merged(steps)
        if abs(minute.end_s - self._pruned_s) > 600:
            self._files.delete_before(minute.end_s - KEEP_S)
            self._pruned_s = minute.end_s
        self._files.write(minute)

    async def summarize(self, summary: LoadSummary) -> None:
        """Add the load of the summary's time range to it. Raises OSError."""
        await self._readers.run(partial(self._summarize, summary, [list(steps) for steps in self._minutes]))

    def _summarize(self, summary: LoadSummary, minutes: list[list[LoadInterval]]) -> None:
        for steps in minutes:
            for step in steps:
                summary.add(*step)
        if minutes and minutes[0][0].start_s <= summary.since_s:
            return
        in_memory = {steps[0].start_s for steps in minutes}
        for minute in self._files.read(summary.since_s, summary.until_s):
            if minute.start_s not in in_memory:
                summary.add(*minute)


def _merged(intervals: list[LoadInterval]) -> LoadInterval:
    session_s = _sum(each.session_s for each in intervals)
    return LoadInterval(intervals[0].start_s, intervals[-1].end_s, heaviest(session_s, _ENTRIES_MAX))


def _sum(parts: Iterable[Mapping[LoadKey, float]]) -> dict[LoadKey, float]:
    total: defaultdict[LoadKey, float] = defaultdict(float)
    for part in parts:
        for key, seconds in part.items():
            total[key] += seconds
    return total
