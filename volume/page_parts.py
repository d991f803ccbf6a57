"""The form in which storage keeps and sends a page: a page image, and the redo records after it.

Storage nodes usually do not decompress the pages that they send. The instance reconstructs each page and verifies it
against the writer's checksum, which detects corruption end to end.
"""

from typing import Final, NamedTuple

from volume.errors import CorruptPage
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume.page import ZERO_PAGE, checksum, pack_page, unpack_page
from volume.redo_record import apply_records, only_page


class PageParts(NamedTuple):
    """The image and the records from which one version of a page is reconstructed."""

    lsn: Lsn
    """The LSN of the page's last change; 0 if the page was never written."""
    image: bytes = b""
    """An earlier version of the page, packed (page.py). Empty if the records need no base, or if a block is their base."""
    image_crc: int = 0
    """The checksum of the packed image."""
    records: bytes = b""
    """The changes after the image, ascending, as redo_record.py encodes them."""


NEVER_WRITTEN: Final = PageParts(LSN_ZERO)

_RECORDS_BYTES_MAX: Final = 2 * PAGE_SIZE_BYTES


def as_image(page: PageNumber, parts: PageParts) -> PageParts:
    """Materialize the page as an image without records. Raises CorruptPage."""
    if not parts.records:
        return parts
    content = assemble(page, parts)
    image = only_page(parts.records) or pack_page(content)
    return PageParts(parts.lsn, image, checksum(image))


def records_are_long(records: bytes) -> bool:
    """Return whether a page's records are so long that the node should apply them instead of sending them."""
    return len(records) > _RECORDS_BYTES_MAX


def materialize_if_long(page: PageNumber, parts: PageParts) -> PageParts:
    """Materialize the page as an image if its records are long. Raises CorruptPage."""
    return as_image(page, parts) if records_are_long(parts.records) else parts


def assemble(page: PageNumber, parts: PageParts, in_block: bytes = ZERO_PAGE) -> bytes:
    """Reconstruct the page's content. `in_block` is its earlier version, if a block has one. Raises CorruptPage."""
    _, image, crc, records = parts
    content = in_block
    if image:
        if checksum(image) != crc:
            raise CorruptPage(f"read page {page}: the checksum of its image differs")
        content = unpack_page(image)
    return apply_records(page, content, records) if records else content
