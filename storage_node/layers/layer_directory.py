"""Manages the layer files in the directory of one segment: their names, their readers, and their removal."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from runtime.files.disk import TOO_MANY_FILES, Disk, File
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.delta_writing import LoggedRecords
from storage_node.layers.layer_cache import CachedFile, LayerCache
from storage_node.layers.layer_file import (
    KIND_DELTA,
    KIND_IMAGE,
    PAGES_FORMAT,
    LayerReader,
    LayerWriter,
)
from storage_node.layers.remote import RemoteFile, RemoteReader
from volume.errors import VolumeError
from volume.ids import LSN_ZERO, Lsn
from volume.limits import MIB

_KIND_NAMES: Final = {KIND_DELTA: "delta", KIND_IMAGE: "image"}

_OPENED_PER_STEP: Final = 32
_OWN_FILES_MAX: Final = 16
_OWN_BYTES_MAX: Final = 8 * MIB

OpenLayers = dict[LayerInfo, LayerReader]
"""Layers that are open for reading, but not in the map yet."""


class LayerAttributes(NamedTuple):
    """The fields of a LayerInfo that the layer's file does not contain."""

    crc: int
    commit_lsn: Lsn = LSN_ZERO
    commit_us: int = 0
    emptied: int = 0


class LayerDirectory:
    """Creates, opens, links and removes a segment's layer files. The LayerMap decides which of them are live."""

    def __init__(self, disk: Disk, folder: str) -> None:
        self._disk = disk
        self._folder = folder
        self.readers: dict[str, LayerReader] = {}
        """The readers of the layers that are in the map, or have left it and are not retired yet, by name."""
        self.remote: dict[str, RemoteFile] = {}
        """Layers whose files are still in a backup. All of them are inherited. The caller sets this before `open`."""
        self._count = 0
        self._held: dict[str, int] = {}
        """The number of outstanding `hold` calls for each file."""
        self._remove_when_released: set[str] = set()
        """Files that were retired while they were held."""

    @cached_property
    def cache(self) -> LayerCache:
        """The node's cache, or a small one of its own while the segment is being loaded or created."""
        return LayerCache(_OWN_FILES_MAX, _OWN_BYTES_MAX)

    def use(self, cache: LayerCache) -> None:
        if self.readers:
            self.cache.clear()
        self.cache = cache

    async def open(self, names: Sequence[str]) -> list[str]:
        """Open these layers, and remove all others. Return the names of those that are missing or corrupt."""
        named, here = set(names), self._disk.list(self._folder)
        # The names of missing layers stay reserved, too, until a peer's layers replace them.
        self._count = max([self._count, *map(_number, [*named, *here])])
        for name in here:
            if name.endswith(".layer") and name not in named:
                self._disk.remove(self.path(name))
        bad = []
        for count, name in enumerate(names, 1):
            if count % _OPENED_PER_STEP == 0:
                await asyncio.sleep(0)
            try:
                self.readers[name] = self._reader(name)
            except (VolumeError, OSError) as error:
                if isinstance(error, OSError) and error.errno in TOO_MANY_FILES:
                    raise
                bad.append(name)
        return bad

    def new_name(self, kind: str, lsn_from: Lsn, lsn_to: Lsn) -> str:
        self._count += 1
        return f"{kind}-{lsn_from:016x}-{lsn_to:016x}-{self._count}.layer"

    def path(self, name: str) -> str:
        return f"{self._folder}/{name}"

    def create(self, name: str) -> File:
        """Create a file for a layer."""
        return self._disk.open(self.path(name), create=True)

    def open_file(self, name: str) -> File:
        """Open the layer's file, to read its bytes."""
        return self._disk.open(self.path(name))

    def link(self, other: "LayerDirectory", its_name: str, name: str) -> None:
        """Hard-link another segment's layer into this directory. The link is durable once the directory is synced."""
        if its_name in other.remote:
            self.remote[name] = other.remote[its_name]
        else:
            self._disk.link(other.path(its_name), self.path(name))

    @contextmanager
    def new_layer(
        self,
        kind: int,
        lsn_from: Lsn,
        lsn_to: Lsn,
        format: int = PAGES_FORMAT,
        logged: LoggedRecords | None = None,
    ) -> Iterator[LayerWriter]:
        """Yield a writer for a new layer. On exit, the file is removed unless the layer was added to the map."""
        name = self.new_name(_KIND_NAMES[kind], lsn_from, lsn_to)
        if logged:
            self._disk.link(logged.path, self.path(name))
        writer = LayerWriter(self.create(name), name, kind, lsn_from, lsn_to, format)
        if logged:
            writer.crc = logged.crc
        try:
            yield writer
        finally:
            if name not in self.readers:
                writer.file.close()
                self.discard([name])

    def _reader(self, name: str) -> LayerReader:
        return RemoteReader(self.remote[name], name) if name in self.remote else self._local_reader(name)

    def _local_reader(self, name: str) -> LayerReader:
        file = CachedFile(self, name)
        try:
            reader = LayerReader(file, name)
        except BaseException:
            file.close()
            raise
        file.charge_for(reader)
        return reader

    def _open_complete(self, layers: Mapping[str, LayerAttributes]) -> OpenLayers:
        """Open layers that are complete on disk: either all of them or none. Raises CorruptPage, UnknownFormat, OSError."""
        opened: OpenLayers = {}
        try:
            for name, attributes in layers.items():
                reader = self._reader(name)
                kind, size = _KIND_NAMES[reader.kind], reader.file.size
                info = LayerInfo(
                    name, kind, reader.lsn_from, reader.lsn_to, reader.page_count, size, *attributes
                )
                opened[info] = reader
        except BaseException:
            for reader in opened.values():
                reader.close()
            raise
        return opened

    async def open_copied(self, copied: Mapping[str, LayerAttributes]) -> OpenLayers:
        """Open copies of a peer's layers, and make their names durable. If this fails, the copies are removed."""
        opened, left = OpenLayers(), iter(copied.items())
        try:
            await self._disk.sync_folder(self._folder)
            while some := dict(islice(left, _OPENED_PER_STEP)):
                if opened:
                    await asyncio.sleep(0)
                opened |= self._open_complete(some)
        except BaseException:
            for reader in opened.values():
                reader.close()
            self.discard(copied)
            raise
        return opened

    async def open_written(self, written: LayerWriter) -> OpenLayers:
        """Make a finished layer durable, and open it."""
        await written.file.sync()
        await self._disk.sync_folder(self._folder)
        written.file.close()
        return self._open_complete(
            {written.name: LayerAttributes(written.crc, *written.commit, written.emptied)}
        )

    async def take_fetched(self, name: str, path: str) -> None:
        """Replace a remote layer with a synced local file."""
        self._disk.remove(self.path(name))  # a crash before the manifest was written may have left this file
        self._disk.link(path, self.path(name))
        await self._disk.sync_folder(self._folder)
        self.readers[name] = self._local_reader(name)
        del self.remote[name]

    def file_number(self, info: LayerInfo) -> int:
        """Return the layer's inode number, which is equal for all segments that share the file."""
        return self.readers[info.name].file.number

    def whole(self, name: str) -> LayerReader:
        """Return the reader of a layer that is fully available. Raises ChunksMissing while a remote layer lacks chunks."""
        if name in self.remote:
            self.remote[name].need(0, self.readers[name].file.size)
        return self.readers[name]

    def retire(self, names: Iterable[str]) -> None:
        """Close and remove layers that the manifest no longer lists. A held file is removed when it is released."""
        for name in names:
            reader = self.readers.pop(name, None)
            if reader is not None:
                reader.close()
            if name in self._held and not isinstance(reader, RemoteReader):
                self._remove_when_released.add(name)
            else:
                self._disk.remove(self.path(name))

    def discard(self, names: Iterable[str]) -> None:
        """Remove files that are not needed. If this fails, they are removed when the segment is opened again."""
        with suppress(OSError):
            self.retire(names)

    def hold(self, names: Sequence[str]) -> Callable[[], None]:
        """Keep these files, even if they are retired, until the returned function is called."""
        for name in names:
            self._held[name] = self._held.get(name, 0) + 1

        def release() -> None:
            for name in names:
                if holds := self._held.pop(name) - 1:
                    self._held[name] = holds
            for name in names:
                if name not in self._held and name in self._remove_when_released:
                    self._remove_when_released.remove(name)
                    self._disk.remove(self.path(name))

        return release

    @contextmanager
    def extending_holds(self) -> Iterator[None]:
        """Hold the files that are held now for the duration of the block."""
        release = self.hold(list(self._held))
        try:
            yield
        finally:
            with suppress(OSError):  # the files are removed when the segment is opened again
                release()

    def has(self, name: str) -> bool:
        return name in self.readers or name in self._remove_when_released

    def close(self) -> None:
        for reader in self.readers.values():
            reader.close()

    def forget(self) -> None:
        """Close and forget all layers, even held ones, because the caller removes the files.
        A copying peer then tries another node."""
        self.close()
        self.readers.clear()
        self.remote.clear()
        self._remove_when_released.clear()


def _number(name: str) -> int:
    try:
        return int(name.removesuffix(".layer").rsplit("-", 1)[1])
    except (IndexError, ValueError):
        return 0
