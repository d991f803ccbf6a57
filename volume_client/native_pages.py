"""Loads _pages.c, which does the work for each page of a read. Without it, Python does the same work.

The module calls lz4 inside the Python package of that name, so building it needs no system package.
"""

import os
from typing import Protocol, cast

from lz4.block import _block

from volume.ids import PageNumber


class NativePages(Protocol):
    def reply_id(self, message: bytes, /) -> int:
        """The `id` of an encoded ReadPagesReply; 0 if the message does not begin with it."""

    def unpack_reply(self, message: bytes, pages: list[PageNumber], /) -> tuple[bytes, bytes] | None:
        """The LSNs (8 bytes each) and the content of the ascending pages that were asked for.

        None leaves the reply to the twin, PackedPages.unpack.
        """


def _load() -> NativePages | None:
    try:
        from volume_client import _pages  # type: ignore[attr-defined]
    except ImportError:
        return None
    return cast(NativePages, _pages) if _pages.bind_libraries(os.fsencode(_block.__file__)) else None


native = _load()
"""None if the installation has no C extension, or if a library hides its functions."""
