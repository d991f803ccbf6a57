"""Bounds the descriptors and the memory that a node's layers use: a layer is opened and indexed when it is read.

A layer keeps its path until its reader is closed (`LayerDirectory.retire`), so it can always be opened again. Code that
reads a layer beyond that has a descriptor of its own: a copy, a scrub, or a read thread.
"""

import errno
from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

from runtime.fast_path import FileContent
from runtime.files.disk import TOO_MANY_FILES, File, content_of
from volume.errors import VolumeBusy


class MemoryUser(Protocol):
    """Something that caches data of layers, and loads it again when it needs it."""

    def release_memory(self) -> None: ...


class LayerCache:
    """The open layer files by inode, so that forks share them, and the users of memory. The least recently used go first."""

    def __init__(self, files_max: int, bytes_max: int) -> None:
        self.files = OrderedDict[int, File]()
        self.size_bytes = 0
        self.opens = 0
        self.scan: Callable[[CachedFile, int, int], bytes] | None = None
        """Serves all reads during a search of compaction (compaction/layer_scan.py)."""
        self._files_max = files_max
        self._bytes_max = bytes_max
        self._users = OrderedDict[MemoryUser, int]()

    def open(self, open_file: Callable[[], File]) -> File:
        """Return the cached file with the same inode. It is valid until the next call. Raises OSError."""
        file = self._with_free_descriptor(open_file)
        self.opens += 1
        if (cached := self.files.setdefault(file.number, file)) is not file:
            file.close()
        elif len(self.files) > self._files_max:
            self.close_file(next(iter(self.files)))
        return cached

    def _with_free_descriptor(self, open_file: Callable[[], File]) -> File:
        while True:
            try:
                return open_file()
            except OSError as error:
                if error.errno not in TOO_MANY_FILES or not self.files:
                    raise
                self.close_file(next(iter(self.files)))

    def close_file(self, number: int) -> None:
        if (file := self.files.pop(number, None)) is not None:
            file.close()

    def charge(self, user: MemoryUser, size: int) -> None:
        """Record how much memory the user holds now, and make others release theirs if the total is too much."""
        self.size_bytes += size - self._users.pop(user, 0)
        while self._users and self.size_bytes > self._bytes_max:
            self.release(next(iter(self._users)))
        self._users[user] = size

    def release(self, user: MemoryUser) -> None:
        self.size_bytes -= self._users.pop(user, 0)
        user.release_memory()

    def clear(self) -> None:
        for user in list(self._users):
            self.release(user)
        for number in list(self.files):
            self.close_file(number)


class Folder(Protocol):
    """What a CachedFile needs from its LayerDirectory."""

    @property
    def cache(self) -> LayerCache: ...

    def open_file(self, name: str) -> File: ...


class Index(MemoryUser, Protocol):
    """What a CachedFile needs from its LayerReader."""

    @property
    def memory_bytes(self) -> int: ...


class CachedFile:
    """A `Readable` for a layer file, which is open only while it is in the cache."""

    __slots__ = ("_file", "_folder", "_index", "_name", "number", "size")

    def __init__(self, folder: Folder, name: str) -> None:
        """Raises OSError."""
        file = folder.cache.open(lambda: folder.open_file(name))
        self.size, self.number = file.size, file.number
        self._folder: Folder | None = folder
        self._name = name
        self._file: File | None = file
        """The cached file that our path has last led to. The number alone may belong to another file by now."""
        self._index: Index | None = None

    def charge_for(self, index: Index) -> None:
        """Count the reader's memory from now on. It loads nothing without reading this file."""
        assert self._folder is not None
        self._index = index
        self._folder.cache.charge(self, index.memory_bytes)

    def opened(self) -> File:
        """Return the open file, which is valid until another layer is read. Raises OSError, VolumeBusy."""
        if (folder := self._folder) is None:
            raise OSError(errno.EBADF, f"layer {self._name} is closed")
        files = folder.cache.files
        if self._file is None or files.get(self.number) is not self._file:
            self._file = self._open_again(folder)
        files.move_to_end(self.number)
        return self._file

    def _open_again(self, folder: Folder) -> File:
        try:
            file = folder.cache.open(lambda: folder.open_file(self._name))
        except OSError as error:
            if error.errno in TOO_MANY_FILES:  # any other OSError marks the segment as corrupt
                raise VolumeBusy(f"open layer {self._name}: {error}") from None
            raise
        if (file.number, file.size) != (self.number, self.size):
            folder.cache.close_file(file.number)
            raise OSError(errno.ESTALE, f"another file has replaced layer {self._name}")
        if self._index is not None:
            self.charge_for(self._index)
        return file

    def read(self, offset: int, size: int) -> bytes:
        if self._folder is not None and (scan := self._folder.cache.scan):
            return scan(self, offset, size)
        return self.opened().read(offset, size)

    def lend_content(self) -> FileContent | None:
        return content_of(self.opened())

    def release_memory(self) -> None:
        self._file = None
        if self._index is not None:
            self._index.release_memory()

    def close(self) -> None:
        """Close the descriptor, so that removing the file frees its space. A fork that shares it opens it again."""
        if self._folder is not None:
            self._folder.cache.release(self)
            self._folder.cache.close_file(self.number)
        self._folder = self._index = None
