"""Checksums and compression of a single page.

A packed page is an lz4 block. A packed change is an lz4 block of the new page with the old page as its dictionary, so
unchanged parts cost a few bytes. On PostgreSQL's pages, this takes half the bytes of a compressed XOR, and a third of
the time.
"""

from collections.abc import Callable
from typing import Final

import google_crc32c
import lz4.block

from volume.errors import CorruptPage
from volume.limits import PAGE_SIZE_BYTES

ZERO_PAGE: Final = bytes(PAGE_SIZE_BYTES)
"""The content of a page before its first record."""


checksum: Final[Callable[[bytes], int]] = google_crc32c.value
"""CRC-32C, the checksum of records, frames and layers."""


def extend_checksum(before: int, data: bytes) -> int:
    """Extend the checksum `before` of the preceding bytes over `data`."""
    return int(google_crc32c.extend(before, data))


def pack_page(page: bytes) -> bytes:
    """Compress the page as an lz4 block."""
    return bytes(lz4.block.compress(page, store_size=False))


def pack_change(before: bytes, after: bytes) -> bytes:
    """Encode the change that turns the page `before` into `after`."""
    return bytes(lz4.block.compress(after, store_size=False, dict=before))


PACKED_ZEROS: Final = pack_page(ZERO_PAGE)
"""An empty page, packed."""


def unpack_page(packed: bytes, before: bytes = b"") -> bytes:
    """Undo `pack_page`, or `pack_change` with the same `before`.

    Raises CorruptPage if the result is not a whole page. Only a checksum can show that its content is correct.
    """
    try:
        page = lz4.block.decompress(packed, uncompressed_size=PAGE_SIZE_BYTES, dict=before)
    except lz4.block.LZ4BlockError as error:
        raise CorruptPage(f"unpack a page: {error}") from None
    if len(page) != PAGE_SIZE_BYTES:
        raise CorruptPage(f"unpack a page: {len(page)} bytes")
    return bytes(page)
