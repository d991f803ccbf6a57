"""Reads the delta layers of one segment as a log, with their records in LSN order."""

import asyncio
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from storage_node.layers.coverage import CountedEnd, LayerInfo
from storage_node.layers.layer_directory import LayerDirectory
from storage_node.segment.chain import KeyRun, key_runs
from volume.ids import LSN_ZERO, Epoch, Lsn
from volume.redo_record import NO_COMMIT, Commit, RedoRecord, iter_records, key_of
from volume.timeline import EMPTY_TIMELINE, Timeline

_RECORDS_PER_STEP: Final = 1024


class DeltaIndex(NamedTuple):
    """The LSNs of one delta layer's records, and the LSNs and stamps of its commits. All are ascending, and include
    annulled ones."""

    name: str
    lsns: "array[int]"
    commit_lsns: "array[int]"
    commit_stamps: "array[int]"

    def commits_around(self, lsn: Lsn, time_us: int, timeline: Timeline) -> tuple[Commit, Commit]:
        """Return the last valid commit up to this LSN and stamp, and the next valid one. Either may be NO_COMMIT."""
        lsns, stamps = self.commit_lsns, self.commit_stamps

        def first_valid(places: range) -> Commit:
            valid = (at for at in places if timeline.counts(Lsn(lsns[at])))
            return next((Commit(Lsn(lsns[at]), stamps[at]) for at in valid), NO_COMMIT)

        count = min(bisect_right(lsns, lsn), bisect_right(stamps, time_us))
        return first_valid(range(count)[::-1]), first_valid(range(count, len(lsns)))


class DeltaRecords:
    """Finds records, commits and runs of LSNs in delta layers, and caches the results that are needed repeatedly."""

    def __init__(self, folder: LayerDirectory) -> None:
        self._folder = folder
        self._ends: dict[str, Lsn] = {}
        """For each delta layer whose end is annulled: its last valid LSN in the timeline of epoch `_ends_in`."""
        self._ends_in = Epoch(0)
        self._runs: dict[str, list[KeyRun]] = {}
        """The runs of delta layers that `read_runs` has read."""
        self._index: DeltaIndex | None = None
        """Of the layer that `read_index` has read last. The search for a restore point asks for it several times."""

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

    def counted_ends(self, timeline: Timeline) -> CountedEnd:
        """Return `counted_end` as a function that is cheap enough for all layers."""
        counts = timeline.counts
        return lambda info: info.lsn_to if counts(info.lsn_to) else self.counted_end(info, timeline)

    def records_of(self, name: str, timeline: Timeline = EMPTY_TIMELINE) -> list[RedoRecord]:
        """Return the records of one delta layer that are valid in the timeline, in LSN order."""
        reader = self._folder.whole(name)
        found = (record for entry in reader.entries() for record in iter_records(reader.blob(entry)))
        return sorted((each for each in found if timeline.counts(each.lsn)), key=attrgetter("lsn"))

    async def read_index(self, name: str) -> DeltaIndex | None:
        """Read all records of one delta layer, in small steps. Return None if the layer is removed meanwhile."""
        if self._index is not None and self._index.name == name:
            return self._index
        reader, lsns, stamps = self._folder.whole(name), list[int](), dict[int, int]()
        for record in (each for entry in reader.entries() for each in iter_records(reader.blob(entry))):
            lsns.append(record.lsn)
            if record.is_cpl:
                stamps[record.lsn] = record.commit_stamp[0]
            if len(lsns) % _RECORDS_PER_STEP == 0:
                await asyncio.sleep(0)
                if self._folder.readers.get(name) is not reader:
                    return None
        commit_lsns = array("Q", sorted(stamps))
        commit_stamps = array("Q", map(stamps.__getitem__, commit_lsns))
        await asyncio.sleep(0)
        index = self._index = DeltaIndex(name, array("Q", sorted(lsns)), commit_lsns, commit_stamps)
        self._folder.cache.charge(self, index.lsns.itemsize * (len(lsns) + 2 * len(stamps)))
        return index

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
