"""An in-memory volume that keeps every commit, and evicts pages when a test wants it."""

from collections.abc import Callable
from typing import TypeVar

from db_instance.files import FileSystem, PagesMissing, Sync, VolumeTooSmall
from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE

T = TypeVar("T")


class VolumeInMemory:
    """A volume in memory, with the stored state after each commit."""

    def __init__(self) -> None:
        self.stored: dict[PageNumber, bytes] = {}
        self.in_memory: dict[PageNumber, bytes] = {}
        self.temporary: dict[PageNumber, bytes] = {}
        self.lsn = Lsn(0)
        self.durable = Lsn(0)
        self.states: dict[Lsn, dict[PageNumber, bytes]] = {}
        """What storage holds after each commit."""
        self.reads = 0
        self.after_commit: Callable[[], None] = lambda: None

    def get(self, page: PageNumber) -> bytes | None:
        return self.in_memory.get(page) or self.temporary.get(page)

    def put_temporary(self, page: PageNumber, data: bytes) -> None:
        assert len(data) == PAGE_SIZE_BYTES
        self.temporary[page] = data

    def read(self, pages: list[PageNumber]) -> None:
        assert not self.in_memory.keys() & pages
        assert len(set(pages)) == len(pages), "an operation asks for a page twice"
        self.reads += 1
        for page in pages:
            self.in_memory[page] = self.stored.get(page, ZERO_PAGE)

    def commit(self, pages: dict[PageNumber, bytes]) -> Lsn:
        assert pages
        assert all(type(data) is bytes and len(data) == PAGE_SIZE_BYTES for data in pages.values())
        self.stored.update(pages)
        self.in_memory.update(pages)
        self.lsn = Lsn(self.lsn + len(pages))
        self.states[self.lsn] = dict(self.stored)
        self.after_commit()
        return self.lsn

    def call(self, files: FileSystem, operation: Callable[[], T]) -> T:
        """Run an operation as its real caller does: read pages and grow the volume until it completes."""
        while True:
            try:
                return operation()
            except PagesMissing as missing:
                self.read(missing.pages)
            except VolumeTooSmall as small:
                files.space.size_pages = small.pages

    def commit_all(self, sync: Sync) -> int:
        """Commit everything that belongs to a sync; return the number of commits."""
        commits = 0
        while (pages := sync.take()) is not None:
            sync.committed(self.commit(pages))
            commits += 1
        return commits


class WholeVolume:
    """A volume as a new instance finds it, with all pages loaded."""

    def __init__(self, stored: dict[PageNumber, bytes]) -> None:
        self._stored = stored

    def get(self, page: PageNumber) -> bytes:
        return self._stored.get(page, ZERO_PAGE)

    def put_temporary(self, page: PageNumber, data: bytes) -> None:
        raise AssertionError("nobody writes here")
