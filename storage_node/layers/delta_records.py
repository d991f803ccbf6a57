"""Reads the delta layers of one segment as a log, with their records in LSN order."""

import asyncio
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import NamedTuple

from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_directory import LayerDirectory
from storage_node.segment.chain import KeyRun, key_runs
from volume.ids import LSN_ZERO, Epoch, Lsn
from volume.redo_record import NO_COMMIT, Commit, RedoRecord, iter_records, key_of
from volume.timeline import EMPTY_TIMELINE, Timeline


class _Index(NamedTuple):
    """The LSNs of one delta layer's records, and the LSNs and stamps of its commits. All are ascending, and include
    annulled ones."""

    name: str
    lsns: "array[int]"
    commit_lsns: "array[int]"
    commit_stamps: "array[int]"


class DeltaRecords:
    """Finds records, commits and runs of LSNs in delta layers, and caches the results that are needed repeatedly."""

    def __init__(self, folder: LayerDirectory) -> None:
        self._folder = folder
        self._ends: dict[str, Lsn] = {}
        """For each delta layer whose end is annulled: its last valid LSN in the timeline of epoch `_ends_in`."""
        self._ends_in = Epoch(0)
        self._runs: dict[str, list[KeyRun]] = {}
        """The runs of delta layers that `read_runs` has read."""
        self._index: _Index | None = None
        """Of the layer that `commits_of` has read last. The search for a restore point asks for it several times."""

    def release_memory(self) -> None:
        self._index = None

    def counted_end(self, info: LayerInfo, timeline: Timeline) -> Lsn:
        """Return the layer's last valid LSN, or 0 if it has none. An image has only one LSN."""
        if timeline.counts(info.lsn_to):
            return info.lsn_to
        if info.kind == "image":
            return LSN_ZERO
        if self._ends_in != timeline.epoch:
            self._ends_in = timeline.epoch
            self._ends.clear()
        end = self._ends.get(info.name)
        if end is None:
            last = self.last_record(info.name, lambda record: timeline.counts(record.lsn))
            end = self._ends[info.name] = last.lsn if last else LSN_ZERO
        return end

    def records_of(self, name: str, timeline: Timeline = EMPTY_TIMELINE) -> list[RedoRecord]:
        """Return the records of one delta layer that are valid in the timeline, in LSN order."""
        reader = self._folder.whole(name)
        found = (record for entry in reader.entries() for record in iter_records(reader.blob(entry)))
        return sorted((each for each in found if timeline.counts(each.lsn)), key=attrgetter("lsn"))

    def commits_of(self, name: str, timeline: Timeline) -> list[Commit]:
        """Return the valid commits of one delta layer, ascending."""
        if self._index is None or self._index.name != name:
            commits = commits_in(records := self.records_of(name))
            self._index = _Index(
                name,
                array("Q", (each.lsn for each in records)),
                array("Q", (each.lsn for each in commits)),
                array("Q", (each.time_us for each in commits)),
            )
            self._folder.cache.charge(self, self._index.lsns.itemsize * (len(records) + 2 * len(commits)))
        pairs = zip(map(Lsn, self._index.commit_lsns), self._index.commit_stamps, strict=True)
        return [Commit(lsn, stamp) for lsn, stamp in pairs if timeline.counts(lsn)]

    def last_counted(self, name: str, limit: Lsn, timeline: Timeline) -> Lsn:
        """Return the last valid LSN of one delta layer at or below `limit`, or 0."""
        if self._index is not None and self._index.name == name:
            below = self._index.lsns[: bisect_right(self._index.lsns, limit)]
            return next(filter(timeline.counts, map(Lsn, reversed(below))), LSN_ZERO)
        last = self.last_record(name, lambda each: each.lsn <= limit and timeline.counts(each.lsn))
        return last.lsn if last else LSN_ZERO

    def last_record(self, name: str, fits: Callable[[RedoRecord], bool]) -> RedoRecord | None:
        """Return the newest record of a delta layer that satisfies `fits`.
        Only pages that have changed since then are read."""
        reader, lsn_of = self._folder.whole(name), attrgetter("lsn")
        last: RedoRecord | None = None
        for entry in sorted(reader.entries(), key=lsn_of, reverse=True):
            if last and entry.lsn < last.lsn:
                break
            for record in filter(fits, iter_records(reader.blob(entry))):
                last = max(last or record, record, key=lsn_of)
        return last

    def last_commit(self, info: LayerInfo, timeline: Timeline) -> Commit:
        """Return the layer's last valid commit."""
        if info.kind == "image" or timeline.counts(info.commit_lsn):
            return info.commit
        last = self.last_record(info.name, lambda record: record.is_cpl and timeline.counts(record.lsn))
        return commits_in([last])[0] if last else NO_COMMIT

    async def read_runs(self, deltas: Iterable[LayerInfo]) -> None:
        """Read every record of these layers, and cache the runs.

        During a large transaction, this may outlast the caller's timeout. The retry then uses the cached runs.
        """
        infos = list(deltas)
        names = {info.name for info in infos}
        self._runs = {name: runs for name, runs in self._runs.items() if name in names}
        for info in infos:
            if info.name not in self._runs and info.name in self._folder.readers:
                self._runs_of(info.name)
                await asyncio.sleep(0)

    def runs_in(self, deltas: Iterable[LayerInfo]) -> Iterator[KeyRun]:
        """Yield the runs of these layers, in order."""
        for info in deltas:
            yield from self._runs_of(info.name)

    def _runs_of(self, name: str) -> list[KeyRun]:
        if name not in self._runs:
            self._runs[name] = key_runs(key_of(record) for record in self.records_of(name))
        return self._runs[name]


def commits_in(records: Iterable[RedoRecord]) -> list[Commit]:
    return [Commit(record.lsn, record.commit_stamp[0]) for record in records if record.is_cpl]
