"""The layers of one segment.

A delta layer has every record of (lsn_from, lsn_to], by page. If a page has many records there, the last one comes first
and holds the whole page, so that a read can skip the others. An image layer has the pages that changed in this range, as
of lsn_to. A read searches from the newest layer down, and stops at the first whole page at or below its LSN.

Layers count once the segment's manifest names them. After a change of the map, the caller writes the manifest, and
only then removes the layers that the manifest no longer names (`retire`).
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import fields
from operator import attrgetter
from typing import Final, NamedTuple

from runtime.disk import TOO_MANY_FILES, Disk, File
from storage_node.layers.coverage import NEWEST, LayerInfo, seen_at, unbroken_starts
from storage_node.layers.delta_writing import LoggedRecords, write_records
from storage_node.layers.layer_file import (
    KIND_DELTA,
    KIND_IMAGE,
    LOG_FORMAT,
    PAGES_FORMAT,
    LayerReader,
    LayerWriter,
)
from storage_node.layers.page_search import PageSearch
from storage_node.layers.remote import RemoteFile, RemoteLayer, RemoteReader
from storage_node.segment.chain import KeyRun, key_runs
from storage_node.segment.page_changes import PageChanges
from volume.errors import VolumeError
from volume.ids import LSN_ZERO, Epoch, Lsn, PageNumber
from volume.page_parts import assemble
from volume.redo_record import NO_COMMIT, Commit, RedoRecord, iter_records, key_of
from volume.timeline import EMPTY_TIMELINE, Timeline

_SEEN_MAX: Final = 64
"""For this many LSNs, the map remembers which layers a read searches. Most reads are at a few LSNs."""

_KIND_NAMES: Final = {KIND_DELTA: "delta", KIND_IMAGE: "image"}


class Sealed(NamedTuple):
    """The facts of a LayerInfo that the layer's file does not contain."""

    crc: int
    commit_lsn: Lsn = LSN_ZERO
    commit_us: int = 0
    emptied: int = 0


class SortedLog(NamedTuple):
    """What `write_delta` takes."""

    by_page: Mapping[PageNumber, Sequence[bytes]]
    lsn_from: Lsn
    lsn_to: Lsn


class Backlog(NamedTuple):
    """The delta layers that no image covers yet: every read searches them."""

    deltas: int = 0
    bulk: frozenset[str] = frozenset()
    """The names of those that were bulk files."""
    bulk_bytes: int = 0


class _Summary(NamedTuple):
    """Facts about these layers, which the compactor asks for every second."""

    layers: tuple[LayerInfo, ...]
    by_file: Mapping[int, LayerInfo]
    backlog: Backlog


_NO_LAYERS: Final = _Summary((), {}, Backlog())

OpenLayers = dict[LayerInfo, LayerReader]
"""Layers that are open for reading, but not in the map yet."""


def _newest_first(infos: Iterable[LayerInfo]) -> list[LayerInfo]:
    """An image comes before the layers that it was made of, also before one that ends at the same LSN: it ends the search."""

    def rank(info: LayerInfo) -> tuple[Lsn, bool, int]:
        is_image = info.kind == "image"
        return info.lsn_to, is_image, -info.lsn_from if is_image else info.lsn_from

    return sorted(infos, key=rank, reverse=True)


class LayerMap:
    def __init__(self, disk: Disk, folder: str) -> None:
        self._disk = disk
        self._folder = folder
        self._readers: dict[str, LayerReader] = {}
        self._count = 0
        self._held = Counter[str]()
        """By file: how many callers of `hold` still need it."""
        self._remove_when_released: dict[str, int] = {}
        """Files that were retired while they were held, and their sizes in bytes."""
        self._ends: dict[str, Lsn] = {}
        """For delta layers whose end is annulled: the last LSN that counts in the timeline of epoch `_ends_in`."""
        self._ends_in = Epoch(0)
        self._runs: dict[str, list[KeyRun]] = {}
        """The runs of delta layers that `read_runs` has read."""
        self._seen: dict[Lsn, Sequence[LayerInfo]] = {}
        """By LSN: the layers that a read searches. This holds for the layers and the epoch of `_seen_in`."""
        self._seen_in: tuple[tuple[LayerInfo, ...], Epoch] = (), Epoch(0)
        self._summarized = _NO_LAYERS
        self.layers: tuple[LayerInfo, ...] = ()
        self.remote: dict[str, RemoteFile] = {}
        """Layers whose files are still in a backup. All of them are inherited. The caller sets this before `open`."""
        self.retained_from = LSN_ZERO
        """Pages can be read as of this LSN and of all later ones."""
        self.kept_points: frozenset[Lsn] = frozenset()
        """Pages can also be read as of these LSNs."""
        self.inherited_end = LSN_ZERO
        """For a fork: the last record that it shares with its source. Layers that begin below it are shared, and their
        records above it do not count here."""

    async def open(
        self, infos: Sequence[LayerInfo], retained_from: Lsn = LSN_ZERO, kept_points: Iterable[Lsn] = ()
    ) -> list[str]:
        """Open the layers that the manifest names, and remove others. Returns the names of missing and damaged layers."""
        named, here = {info.name for info in infos}, self._disk.list(self._folder)
        # The names of missing layers stay in use, too, until a peer's layers replace them.
        self._count = max([self._count, *map(_number, [*named, *here])])
        for name in here:
            if name.endswith(".layer") and name not in named:
                self._disk.remove(f"{self._folder}/{name}")
        bad = []
        for info in infos:
            try:
                self._readers[info.name] = self._reader(info.name)
            except (VolumeError, OSError) as error:
                if isinstance(error, OSError) and error.errno in TOO_MANY_FILES:
                    raise
                bad.append(info.name)
        self.layers = tuple(_newest_first(info for info in infos if info.name in self._readers))
        self.retained_from, self.kept_points = retained_from, frozenset(kept_points)
        return bad

    async def open_remote(self, sources: Iterable[RemoteLayer], retained_from: Lsn) -> None:
        """The layers get the same names on all nodes, so peers can ask each other for them. Raises ArchiveDamaged."""
        infos = []
        for source in sources:
            layer = source.layer
            name = self.new_name(layer.kind, layer.lsn_from, layer.lsn_to)
            infos.append(LayerInfo(name, *(getattr(layer, each.name) for each in fields(LayerInfo)[1:])))
            self.remote[name] = RemoteFile(source)
        if bad := await self.open(infos, retained_from):
            raise self.remote[bad[0]].source.damaged("this release cannot open it")

    def _reader(self, name: str) -> LayerReader:
        return RemoteReader(self.remote[name], name) if name in self.remote else self._local_reader(name)

    def _local_reader(self, name: str) -> LayerReader:
        file = self.open_file(name)
        try:
            return LayerReader(file, name)
        except BaseException:
            file.close()
            raise

    @property
    def complete_lsn(self) -> Lsn:
        """The layers have every record of the segment up to here."""
        return self.layers[0].lsn_to if self.layers else LSN_ZERO

    @property
    def log_start(self) -> Lsn:
        """Every record above this LSN is in a delta layer, or in no layer yet."""
        return max(unbroken_starts(self.layers)[-1], self.inherited_end)

    @property
    def local(self) -> tuple[LayerInfo, ...]:
        return tuple(info for info in self.layers if info.name not in self.remote)

    @property
    def size_bytes(self) -> int:
        return sum(info.size_bytes for info in self.layers)

    def history_bytes(self, timeline: Timeline) -> int:
        """The size of the layers that only reads of the past search."""
        return self.size_bytes - sum(info.size_bytes for info in self.seen_at(NEWEST, timeline))

    @property
    def backlog(self) -> Backlog:
        return self._summary().backlog

    def _summary(self) -> _Summary:
        if self._summarized.layers is not self.layers:
            covered = max((info.lsn_to for info in self.layers if info.kind == "image"), default=LSN_ZERO)
            behind = [info for info in self.layers if info.kind == "delta" and info.lsn_to > covered]
            bulk = {
                info.name: info.size_bytes for info in behind if self.reader(info.name).format == LOG_FORMAT
            }
            backlog = Backlog(len(behind), frozenset(bulk), sum(bulk.values()))
            by_file = {self.file_number(info): info for info in self.local}
            self._summarized = _Summary(self.layers, by_file, backlog)
        return self._summarized

    def counted_end(self, info: LayerInfo, timeline: Timeline) -> Lsn:
        """The layer's last LSN that counts; 0 if none does. An image has only one LSN."""
        if timeline.counts(info.lsn_to):
            return info.lsn_to
        if info.kind == "image":
            return LSN_ZERO
        if self._ends_in != timeline.epoch:
            self._ends_in = timeline.epoch
            self._ends.clear()
        end = self._ends.get(info.name)
        if end is None:
            last = self._last_record(info.name, lambda record: timeline.counts(record.lsn))
            end = self._ends[info.name] = last.lsn if last else LSN_ZERO
        return end

    # Writing

    def new_name(self, kind: str, lsn_from: Lsn, lsn_to: Lsn) -> str:
        self._count += 1
        return f"{kind}-{lsn_from:016x}-{lsn_to:016x}-{self._count}.layer"

    async def write_delta(
        self,
        by_page: Mapping[PageNumber, Sequence[bytes]],
        lsn_from: Lsn,
        lsn_to: Lsn,
        timeline: Timeline,
        logged: LoggedRecords | None = None,
    ) -> None:
        """Write a delta layer of these records. It is on disk and in the map when this returns.

        `by_page`: encoded records, ascending. All of them count in the timeline. `logged`: this file becomes the layer.
        """

        def page_before(page: PageNumber) -> bytes:
            return assemble(page, self.search([page], lsn_from, timeline).parts(page))

        format, places = (LOG_FORMAT, logged.places) if logged else (PAGES_FORMAT, {})
        with self.new_layer(KIND_DELTA, lsn_from, lsn_to, format, logged) as writer:
            await write_records(writer, by_page, lsn_to, page_before, places)
            if logged:
                await logged.synced()
            await self.add(writer)

    @contextmanager
    def new_layer(
        self,
        kind: int,
        lsn_from: Lsn,
        lsn_to: Lsn,
        format: int = PAGES_FORMAT,
        logged: LoggedRecords | None = None,
    ) -> Iterator[LayerWriter]:
        """A writer for a new layer. At the end, the file is removed unless `add` has taken the layer into the map."""
        name = self.new_name(_KIND_NAMES[kind], lsn_from, lsn_to)
        if logged:
            self._disk.link(logged.path, f"{self._folder}/{name}")
        writer = LayerWriter(self.create(name), name, kind, lsn_from, lsn_to, format)
        if logged:
            writer.crc, writer.commit = logged.crc, logged.commit
        try:
            yield writer
        finally:
            if name not in self._readers:
                writer.file.close()
                self.discard([name])

    async def add(self, written: LayerWriter) -> None:
        """Take a finished layer into the map. It is on disk when this returns."""
        await written.file.sync()
        await self._disk.sync_folder(self._folder)
        written.file.close()
        sealed = Sealed(written.crc, *written.commit, written.emptied)
        self._take(self.open_complete({written.name: sealed}))

    def open_complete(self, layers: Mapping[str, Sealed]) -> OpenLayers:
        """Open layers that are complete on disk: all of them, or none if one cannot be read. Raises CorruptPage,
        UnknownFormat, OSError."""
        opened: OpenLayers = {}
        try:
            for name, sealed in layers.items():
                reader = self._reader(name)
                kind, size = _KIND_NAMES[reader.kind], reader.file.size
                info = LayerInfo(name, kind, reader.lsn_from, reader.lsn_to, reader.page_count, size, *sealed)
                opened[info] = reader
        except BaseException:
            for reader in opened.values():
                reader.close()
            raise
        return opened

    async def open_copied(self, copied: Mapping[str, Sealed]) -> OpenLayers:
        """Open copies of a peer's layers, and make their names durable. If this fails, the copies are removed."""
        try:
            await self._disk.sync_folder(self._folder)
            return self.open_complete(copied)
        except BaseException:
            self.discard(copied)
            raise

    async def take_fetched(self, name: str, path: str) -> None:
        """A synced file takes the place of a remote layer."""
        self._disk.remove(self.path(name))  # a crash may have come before the manifest
        self._disk.link(path, self.path(name))
        await self._disk.sync_folder(self._folder)
        self._readers[name] = self._local_reader(name)
        del self.remote[name]
        self._summarized = _NO_LAYERS

    def replace(self, opened: OpenLayers) -> list[str]:
        """Replace all layers by these. Returns the names of the old layers, whose files stay until `retire`."""
        gone = [info.name for info in self.layers]
        self.layers = ()
        self.remote.clear()
        self._take(opened)
        return gone

    def _take(self, opened: OpenLayers) -> None:
        self._readers |= {info.name: reader for info, reader in opened.items()}
        self.layers = tuple(_newest_first([*self.layers, *opened]))

    def collect(self, names: Iterable[str], base: Lsn, points: frozenset[Lsn]) -> None:
        """Take these layers out of the map. Their files stay until `retire`. From now on, pages can only be read as of
        `base`, of later LSNs, and of these points below it."""
        gone = set(names)
        self.layers = tuple(info for info in self.layers if info.name not in gone)
        base = max(self.retained_from, base)
        self.kept_points = frozenset(point for point in points if point < base and self.retains(point))
        self.retained_from = base

    def retains(self, lsn: Lsn) -> bool:
        """Can pages be read as of this LSN?"""
        return lsn >= self.retained_from or lsn in self.kept_points

    def retire(self, names: Iterable[str]) -> None:
        """Close and remove layers that the manifest no longer names."""
        for name in names:
            reader = self._readers.pop(name, None)
            if reader is not None:
                reader.close()
            if self._held[name] and not isinstance(reader, RemoteReader):
                self._remove_when_released[name] = 0 if reader is None else reader.file.size
            else:
                self._disk.remove(f"{self._folder}/{name}")

    def discard(self, names: Iterable[str]) -> None:
        """Remove files that are not needed. If this fails, they are removed when the segment is opened again."""
        with suppress(OSError):
            self.retire(names)

    # Reading

    def search(
        self,
        pages: Iterable[PageNumber],
        read_lsn: Lsn,
        timeline: Timeline,
        newer: Mapping[PageNumber, PageChanges] | None = None,
        among: Sequence[LayerInfo] | None = None,
    ) -> PageSearch:
        """Search for pages as of `read_lsn`. Raises CorruptPage.

        `newer`: the changes up to `read_lsn` that are in memory. `among`: search only these layers.
        """
        found = PageSearch(pages, read_lsn, timeline)
        if newer:
            found.begin_with(newer)
        seen = self.seen_at(read_lsn, timeline) if among is None else among
        found.look_in(self._readers[info.name] for info in seen)
        return found

    def seen_at(self, lsn: Lsn, timeline: Timeline) -> Sequence[LayerInfo]:
        """The layers that a read at `lsn` searches, in this order."""
        key = self.layers, timeline.epoch
        if self._seen_in != key:
            self._seen_in = key
            self._seen.clear()
        at = min(lsn, self.complete_lsn)
        found = self._seen.get(at)
        if found is None:
            if len(self._seen) >= _SEEN_MAX:
                self._seen.clear()
            found = seen_at(self.layers, at, lambda info: self.counted_end(info, timeline))
            self._seen[at] = found
        return found

    def readers_at(self, lsn: Lsn, timeline: Timeline) -> Iterator[LayerReader]:
        """The readers of `seen_at`."""
        return map(self._readers.__getitem__, map(attrgetter("name"), self.seen_at(lsn, timeline)))

    def reader(self, name: str) -> LayerReader:
        return self._readers[name]

    def records_of(self, name: str, timeline: Timeline = EMPTY_TIMELINE) -> list[RedoRecord]:
        """The records of one delta layer that count in the timeline, ascending."""
        reader = self._whole(name)
        found = (record for entry in reader.entries() for record in iter_records(reader.blob(entry)))
        return sorted((each for each in found if timeline.counts(each.lsn)), key=attrgetter("lsn"))

    def _last_record(self, name: str, fits: Callable[[RedoRecord], bool]) -> RedoRecord | None:
        """The newest record of a delta layer that fits. Only pages that have changed since then are read."""
        reader, lsn_of = self._whole(name), attrgetter("lsn")
        last: RedoRecord | None = None
        for entry in sorted(reader.entries(), key=lsn_of, reverse=True):
            if last and entry.lsn < last.lsn:
                break
            for record in filter(fits, iter_records(reader.blob(entry))):
                last = max(last or record, record, key=lsn_of)
        return last

    def _whole(self, name: str) -> LayerReader:
        """The reader of a layer. All of a remote layer must have arrived."""
        if name in self.remote:
            self.remote[name].need(0, self._readers[name].file.size)
        return self._readers[name]

    async def read_runs(self, lsn: Lsn) -> None:
        """Read every record of the layers that `runs_after` needs, and keep the runs. During a large transaction, this may
        outlast the caller's timeout. The retry then uses the runs that are kept."""
        infos = list(self.log_layers_after(lsn))
        names = {info.name for info in infos}
        self._runs = {name: runs for name, runs in self._runs.items() if name in names}
        for info in infos:
            if info.name not in self._runs and info.name in self._readers:
                self._runs_of(info.name)
                await asyncio.sleep(0)

    def runs_after(self, lsn: Lsn) -> Iterator[KeyRun]:
        """The runs of the delta layers that reach above `lsn`, ascending."""
        for info in self.log_layers_after(lsn):
            yield from self._runs_of(info.name)

    def _runs_of(self, name: str) -> list[KeyRun]:
        if name not in self._runs:
            self._runs[name] = key_runs(key_of(record) for record in self.records_of(name))
        return self._runs[name]

    def last_counted(self, limit: Lsn, timeline: Timeline) -> Lsn:
        """The last counted LSN at or below `limit` in the layers; 0 if there is none."""
        for info in self.layers:
            if info.name in self.remote and limit >= self.inherited_end:
                return self.inherited_end  # so opening a volume needs no backup
            end = self.counted_end(info, timeline)
            if end > limit and info.kind == "delta" and info.lsn_from < limit:
                last = self._last_record(
                    info.name, lambda each: each.lsn <= limit and timeline.counts(each.lsn)
                )
                end = last.lsn if last else LSN_ZERO
            if LSN_ZERO < end <= limit:
                return end
        return LSN_ZERO

    def last_commit(self, info: LayerInfo, timeline: Timeline) -> Commit:
        """The last counted commit of the layer."""
        if info.kind == "image" or timeline.counts(info.commit_lsn):
            return info.commit
        last = self._last_record(info.name, lambda record: record.is_cpl and timeline.counts(record.lsn))
        return commits_in([last])[0] if last else NO_COMMIT

    def log_layers_after(self, lsn: Lsn) -> Iterator[LayerInfo]:
        """Delta layers that have records above `lsn`, oldest first. `lsn` must not be below `log_start`."""
        above = max(lsn, self.inherited_end)
        return reversed(
            [
                info
                for info in self.layers
                if info.kind == "delta" and info.lsn_to > above and info.lsn_from >= self.inherited_end
            ]
        )

    # Files that several segments share

    def link(self, other: "LayerMap", its_name: str, name: str) -> None:
        """Link another segment's layer into this segment's folder. The link is durable once the folder is synced."""
        if its_name in other.remote:
            self.remote[name] = other.remote[its_name]
        else:
            self._disk.link(other.path(its_name), self.path(name))

    async def add_linked(self, name: str, sealed: Sealed) -> None:
        """Take a linked layer into the map. The link is on disk when this returns, and is removed if this fails."""
        self._take(await self.open_copied({name: sealed}))

    def path(self, name: str) -> str:
        return f"{self._folder}/{name}"

    def file_number(self, info: LayerInfo) -> int:
        """Segments that share a file have the same number for it."""
        return self._readers[info.name].file.number

    def files(self) -> list[tuple[int, int]]:
        """Each local layer's file number and size."""
        return [(self.file_number(info), info.size_bytes) for info in self.local]

    def by_file(self) -> Mapping[int, LayerInfo]:
        """The local layers by file number, newest first."""
        return self._summary().by_file

    # Copying to a peer

    def create(self, name: str) -> File:
        """Create a file for a layer."""
        return self._disk.open(f"{self._folder}/{name}", create=True)

    def hold(self, names: Sequence[str]) -> Callable[[], None]:
        """Keep these files, even if they are retired, until the returned function is called."""
        self._held.update(names)

        def release() -> None:
            self._held.subtract(names)
            for name in names:
                if not self._held[name] and self._remove_when_released.pop(name, None) is not None:
                    self._disk.remove(f"{self._folder}/{name}")

        return release

    @contextmanager
    def holding_all(self) -> Iterator[None]:
        """Keep all files of this moment, even if they are retired."""
        release = self.hold([*self._readers, *self._remove_when_released])
        try:
            yield
        finally:
            with suppress(OSError):  # the files are removed when the segment is opened again
                release()

    @property
    def retired_bytes(self) -> int:
        """How many bytes become free once peers have copied the layers that are retired already."""
        return sum(self._remove_when_released.values())

    def holds(self, infos: Iterable[LayerInfo]) -> bool:
        """Are all of these still in the map?"""
        return set(infos) <= set(self.layers)

    def has(self, name: str) -> bool:
        return name in self._readers or name in self._remove_when_released

    def open_file(self, name: str) -> File:
        """Open the layer's file, to read its bytes."""
        return self._disk.open(f"{self._folder}/{name}")

    def close(self) -> None:
        for reader in self._readers.values():
            reader.close()

    def forget(self) -> None:
        """The caller removes all files of the segment, even if a peer copies them: the peer then asks another node."""
        self.close()
        self._readers.clear()
        self.remote.clear()
        self._remove_when_released.clear()
        self.layers = ()


def commits_in(records: Iterable[RedoRecord]) -> list[Commit]:
    return [Commit(record.lsn, record.commit_stamp[0]) for record in records if record.is_cpl]


def _number(name: str) -> int:
    try:
        return int(name.removesuffix(".layer").rsplit("-", 1)[1])
    except (IndexError, ValueError):
        return 0
