"""Loads _pages.c, which does the work for each page of a read. Without it, Python does the same work.

The module calls lz4 and xxhash inside the Python packages of these names, so building it needs no system package.
"""

import os
from typing import Protocol, cast

from lz4.block import _block
from xxhash import _xxhash  # type: ignore[attr-defined]

from volume.ids import PageNumber


class NativePages(Protocol):
    def reply_id(self, message: bytes, /) -> int:
        """The `id` of an encoded ReadPagesReply; 0 if the message does not begin with it."""

    def unpack_reply(self, message: bytes, pages: list[PageNumber], /) -> tuple[bytes, bytes] | None:
        """The LSNs (8 bytes each) and the content of the ascending pages that were asked for.

        None leaves the reply to the twin, PackedPages.unpack.
        """

    def hash_pages(self, data: bytes | memoryview, /) -> bytes:
        """The twin is the function of this name in local/index.py."""

    def write_pieces(self, fd: int, pieces: list[tuple[int, bytes]], /) -> None:
        """The twin is `write_buffered` in local/page_writes.py."""


def _load() -> NativePages | None:
    try:
        from volume_client import _pages  # type: ignore[attr-defined]
    except ImportError:
        return None
    paths = (os.fsencode(module.__file__) for module in (_block, _xxhash))
    return cast(NativePages, _pages) if _pages.bind_libraries(*paths) else None


native = _load()
"""None if the installation has no C extension, or if a library hides its functions."""
