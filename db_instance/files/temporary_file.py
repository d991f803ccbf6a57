"""Files that need not survive a crash: their pages are on the instance's local disk and in no commit.

Their inodes and names are committed like all others, but without content, so after a crash such a file is empty.
"""

from db_instance.files.body import Body
from db_instance.files.file import RegularFile
from db_instance.files.free_space import FreeSpace
from db_instance.files.pages import TEMPORARY_FIRST, Pages, Run
from volume.ids import PageNumber


class TemporarySpace:
    """Allocates pages of the local disk. Freed pages are reused at once."""

    def __init__(self) -> None:
        self._next = TEMPORARY_FIRST
        self._free: list[Run] = []

    def allocate(self) -> PageNumber:
        page, length = self._free.pop() if self._free else Run(self._next, 1)
        if length > 1:
            self._free.append(Run(PageNumber(page + 1), length - 1))
        self._next = max(self._next, PageNumber(page + 1))
        return page

    def free(self, runs: list[Run]) -> None:
        self._free += runs


class TemporaryFile(RegularFile):
    """A regular file whose content is written to local disk at once, and never committed."""

    __slots__ = ("_temporary",)

    def __init__(self, pages: Pages, space: FreeSpace, temporary: TemporarySpace) -> None:
        super().__init__(Body(), pages, space, block_pages=1)
        self._temporary = temporary

    @property
    def has_changes(self) -> bool:
        return False

    def freeze(self) -> None:
        """Do nothing: this file's content is never committed."""

    def take(self) -> dict[PageNumber, bytes]:
        return {}

    def load_for_cut(self) -> None:
        """Do nothing: these pages are in no bitmap."""

    def _place_later(self, first: int, end: int) -> None:
        """Do nothing: each block gets a page at once."""

    def _keep(self, fresh: dict[int, bytes]) -> None:
        for block, data in fresh.items():
            page, _ = self.body.extents.find(block)
            if not page:
                page = self._temporary.allocate()
                self.body.extents.put(block, page, 1)
            self._pages.put_temporary(page, data)

    def _cut(self, end: int) -> None:
        self._temporary.free(self.body.extents.cut(end))
