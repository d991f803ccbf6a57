"""The C functions for the per-page work of reads and of the local cache. Without them, Python fallbacks do the same work."""

from typing import Protocol

from native import Capability, core, has
from volume.ids import PageNumber
from volume_client.places import LentCache
from volume_client.versions import Version


class NativePages(Protocol):
    """The functions of native/instance/pages.c and cache_index.c."""

    def reply_id(self, message: bytes, /) -> int:
        """Return the `id` of an encoded ReadPagesReply, or 0 if the message does not begin with it."""

    def unpack_reply(
        self, message: bytes, pages: list[PageNumber], into: memoryview | None = None, /
    ) -> tuple[bytes, bytes | memoryview] | None:
        """Return the LSNs (8 bytes each) and the content of the requested pages, which are ascending.

        The content is written to `into`, which has its size, or else to new memory.
        None leaves the reply to the Python fallback, PackedPages.unpack.
        """

    def hash_pages(self, data: bytes | memoryview, /) -> bytes:
        """Hash each page. The Python fallback is the function of this name in local/index.py."""

    def read_versions(self, cache: LentCache, pages: tuple[int, ...], /) -> dict[int, Version]:
        """Do the work of local/old_versions.py, which has the Python fallback."""

    def forget_pages(self, cache: LentCache, pages: tuple[int, ...], /) -> list[int]:
        """Do the work of `CacheIndex.forget`, which has the Python fallback."""

    def admit_pages(
        self, cache: LentCache, versions: dict[PageNumber, Version], may_grow: bool, /
    ) -> tuple[list[tuple[int, bytes]], int]:
        """Do the work of `CacheIndex.admit_each`, which has the Python fallback. Also count the slots that were free."""

    def write_pieces(self, fd: int, pieces: list[tuple[int, bytes | memoryview]], /) -> None:
        """Write each piece at its offset. The Python fallback is `write_buffered` in local/page_writes.py."""


native: NativePages | None = core if has(Capability.LZ4, Capability.XXHASH) else None
"""None if the installation has no C extension, or if a library hides its functions."""
