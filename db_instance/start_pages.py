"""The pages that an engine's start needs, remembered from one start to the next.

A start reads some thousand pages, many of them one after the other: directories, attributes, the catalog. If the
remembered pages are all read at once, clients wait for one answer of storage instead of a hundred. The list is only a
hint: files may have moved to other pages, and a page that is not in the list is read when it is needed.
"""

import struct
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from volume.ids import PageNumber

_PAGES_MAX: Final = 8192
"""32 MiB: what an almost empty database of MySQL needs, with some room. Reading more would take longer than it saves."""

_PLAIN_START_PAGES_MAX: Final = 4096
"""A writer with more pages in memory has made its database, or has repeated much log."""


class StartPages:
    """A file of the instance with little-endian page numbers of four bytes each. It omits pages beyond 16 TiB."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "reader.start-pages"

    def remember(self, pages: Sequence[PageNumber]) -> None:
        """`pages`: all pages in memory, the most recently used one first."""
        kept = [page for page in pages[:_PAGES_MAX] if page < 1 << 32]
        self._file.write_bytes(struct.pack(f"<{len(kept)}I", *kept))

    def remember_first(self, pages: Sequence[PageNumber]) -> None:
        """For a writer, which may never have been a reader. Only a plain start tells what the next one needs."""
        if len(pages) <= _PLAIN_START_PAGES_MAX and not self._file.exists():
            with suppress(OSError):  # a hint must not keep a writer from serving
                self.remember(pages)

    def recall(self, size_pages: int) -> list[PageNumber]:
        """The remembered pages, without those beyond the volume's end."""
        data = self._file.read_bytes() if self._file.exists() else b""
        numbers = struct.unpack(f"<{len(data) // 4}I", data[: len(data) // 4 * 4])
        return [PageNumber(number) for number in numbers if 0 < number <= size_pages]
