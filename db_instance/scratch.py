"""An encrypted directory for the engine's temporary files and relay logs: a second mount, which never touches the
volume.

Names and attributes stay in memory. All content goes to LocalPages, encrypted with a key that is discarded with the
mount.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from db_instance.files.file_names import FileNames
from db_instance.overlay.store import TransientStore
from volume.ids import Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE

SCRATCH_NAMES: Final = FileNames(PAGE_SIZE_BYTES, lambda parent, name: parent, is_temporary=lambda name: True)


class MemoryStore(TransientStore):
    """A PageStore for the few pages of names and attributes."""

    def __init__(self) -> None:
        super().__init__(size_pages=0)
        self._pages: dict[int, bytes] = {}

    def get(self, page: int) -> bytes:
        return self._pages.get(page, ZERO_PAGE)

    async def read(self, pages: Sequence[PageNumber]) -> list[bytes]:
        return [self.get(page) for page in pages]

    def get_run(self, run: range) -> bytes:
        return b"".join(map(self.get, run))

    def read_directly(self, run: range, done: Callable[[bytes], None], *, keep: bool) -> bool:
        return False

    def prefetch(self, runs: Iterable[range], *, keep: bool, then: Callable[[], None] | None = None) -> None:
        """Everything is in memory."""
        if then is not None:
            then()

    def commit(self, pages: Mapping[PageNumber, bytes], keep: Collection[PageNumber] = ()) -> Lsn:
        self._pages.update(pages.items())
        self.vdl = Lsn(self.vdl + 1)
        return self.vdl
