"""Pages of a volume, some of them in memory: the file system is built on them."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from volume.ids import PageNumber
from volume.limits import PAGE_SIZE_BYTES, VOLUME_BYTES_MAX

PAGE: Final = PAGE_SIZE_BYTES

GROUP_PAGES: Final = PAGE * 8
"""Pages that one bitmap page stands for: 128 MiB."""

LOW_BITS: Final = (1 << 32) - 1
"""The formats store these bits of a page number in one field, and the upper bits in another, which is zero in format 1."""

TEMPORARY_FIRST: Final = PageNumber(VOLUME_BYTES_MAX // PAGE)
"""Pages from here on are on this instance's local disk. No commit contains them."""


class Pages(Protocol):
    def get(self, page: PageNumber) -> bytes | None:
        """The newest committed content; None if it is not in memory. A page that was never written holds zeros."""

    def put_temporary(self, page: PageNumber, data: bytes) -> None:
        """Keep a page on the local disk; `get` returns it from now on."""


class Run(NamedTuple):
    """Neighbouring pages."""

    page: PageNumber
    length: int

    @property
    def end(self) -> int:
        """The page after the last one."""
        return self.page + self.length


def split(run: Run) -> Iterator[tuple[int, int, int]]:
    """The part of a run in each group: the group, the first page within the group, and the number of pages."""
    page, count = run
    while count:
        group, first = divmod(page, GROUP_PAGES)
        here = min(count, GROUP_PAGES - first)
        yield group, first, here
        page = PageNumber(page + here)
        count -= here


class PagesMissing(Exception):
    """Read these pages, then repeat the operation, which has changed nothing."""

    def __init__(self, pages: Sequence[PageNumber]) -> None:
        super().__init__(f"{len(pages)} pages are not in memory, the first is {pages[0]}")
        self.pages = list(pages)


class VolumeTooSmall(Exception):
    """Make the volume at least `pages` large, set `FreeSpace.size_pages`, then repeat the operation, which has changed
    nothing."""

    def __init__(self, pages: int) -> None:
        super().__init__(f"the volume needs {pages} pages")
        self.pages = pages


def get_all(pages: Pages, wanted: Sequence[PageNumber]) -> list[bytes]:
    """The content of all these pages. Raises PagesMissing with all of them that are not in memory."""
    found = [pages.get(page) for page in wanted]
    if None in found:
        raise PagesMissing([page for page, data in zip(wanted, found, strict=True) if data is None])
    return found  # type: ignore[return-value]


class DirtyContent:
    """How much content of all files together is not committed yet."""

    __slots__ = ("blocks", "unplaced")

    def __init__(self) -> None:
        self.blocks = 0
        self.unplaced = 0
        """Blocks without a page: they get one in the commit that contains them."""
