"""Remembers the pages that an engine reads at its start, to prefetch them at the next one.

A start reads a few thousand pages, many of them one after the other: directories, attributes, the catalog. With a
prefetch, clients wait for one round trip to storage instead of a hundred. The list is only a hint: files may have
moved to other pages, and a page that is not in the list is read on demand.
"""

import struct
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from volume.ids import PageNumber

_PAGES_MAX: Final = 8192
"""32 MiB: what an almost empty MySQL database needs, with some margin. Reading more would take longer than it saves."""

_PLAIN_START_PAGES_MAX: Final = 4096
"""A writer with more pages in memory has just created its database, or has replayed much log."""


class StartPages:
    """The list of pages, in a local file of little-endian page numbers of four bytes each. It omits pages beyond 16 TiB."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "reader.start-pages"

    def remember(self, pages: Sequence[PageNumber]) -> None:
        """Store the list. `pages` are all pages in memory, the most recently used one first."""
        kept = [page for page in pages[:_PAGES_MAX] if page < 1 << 32]
        self._file.write_bytes(struct.pack(f"<{len(kept)}I", *kept))

    def remember_first(self, pages: Sequence[PageNumber]) -> None:
        """Store a writer's list if there is none yet, since it may never have been a reader.

        Only an ordinary start predicts what the next one needs.
        """
        if len(pages) <= _PLAIN_START_PAGES_MAX and not self._file.exists():
            with suppress(OSError):  # a hint must not keep a writer from serving
                self.remember(pages)

    def recall(self, size_pages: int) -> list[PageNumber]:
        """Return the stored pages, without those beyond the volume's end."""
        data = self._file.read_bytes() if self._file.exists() else b""
        numbers = struct.unpack(f"<{len(data) // 4}I", data[: len(data) // 4 * 4])
        return [PageNumber(number) for number in numbers if 0 < number <= size_pages]
