"""The file system's access to the pages of a volume, of which only some are in memory."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from volume.ids import PageNumber
from volume.limits import PAGE_SIZE_BYTES, VOLUME_BYTES_MAX

PAGE: Final = PAGE_SIZE_BYTES

GROUP_PAGES: Final = PAGE * 8
"""The number of pages that one bitmap page covers: 128 MiB."""

LOW_BITS: Final = (1 << 32) - 1
"""The formats store these bits of a page number in one field, and the upper bits in another, which is zero in format 1."""

TEMPORARY_FIRST: Final = PageNumber(VOLUME_BYTES_MAX // PAGE)
"""Pages from here on are on this instance's local disk. No commit contains them."""


class Pages(Protocol):
    """The pages below a file system. No method waits for storage."""

    def get(self, page: PageNumber) -> bytes | None:
        """Return a page's newest committed content; None if it is not in memory. A page that was never written
        holds zeros."""

    def put_temporary(self, page: PageNumber, data: bytes) -> None:
        """Keep a page on the local disk; `get` returns it from now on."""


class Run(NamedTuple):
    """A range of consecutive pages."""

    page: PageNumber
    length: int

    @property
    def end(self) -> int:
        """The page after the last one."""
        return self.page + self.length


def split(run: Run) -> list[tuple[int, int, int]]:
    """Return the part of a run in each group: the group, the first page within the group, and the number of pages."""
    group, first = divmod(run.page, GROUP_PAGES)
    parts, end = [], first + run.length
    while end > GROUP_PAGES:
        parts.append((group, first, GROUP_PAGES - first))
        group, first, end = group + 1, 0, end - GROUP_PAGES
    return [*parts, (group, first, end - first)] if end > first else parts


def joined(runs: Iterable[Run]) -> Iterator[Run]:
    """Sort runs that do not overlap, and join those that follow each other."""
    first = end = 0
    for page, length in sorted(runs):
        if page != end:
            if end:
                yield Run(PageNumber(first), end - first)
            first = page
        end = page + length
    if end:
        yield Run(PageNumber(first), end - first)


class PagesMissing(Exception):
    """The operation needs pages that are not in memory, and has changed nothing. Read them, and retry it."""

    def __init__(self, pages: Sequence[PageNumber]) -> None:
        super().__init__(f"{len(pages)} pages are not in memory, the first is {pages[0]}")
        self.pages = list(pages)


class VolumeTooSmall(Exception):
    """The operation needs a volume of at least `pages` pages, and has changed nothing.

    Grow the volume, set `FreeSpace.size_pages`, and retry it.
    """

    def __init__(self, pages: int) -> None:
        super().__init__(f"the volume needs {pages} pages")
        self.pages = pages


def get_all(pages: Pages, wanted: Sequence[PageNumber]) -> list[bytes]:
    """Return the content of all these pages. Raises PagesMissing with all of them that are not in memory."""
    found = [pages.get(page) for page in wanted]
    if None in found:
        raise PagesMissing([page for page, data in zip(wanted, found, strict=True) if data is None])
    return found  # type: ignore[return-value]


class DirtyContent:
    """The number of uncommitted blocks of all files together."""

    __slots__ = ("blocks", "unplaced")

    def __init__(self) -> None:
        self.blocks = 0
        self.unplaced = 0
        """The number of blocks without a page. They get one in the commit that contains them."""
