"""A read snapshot whose pages are in memory."""

import asyncio
from collections.abc import Sequence

from volume.ids import PageNumber
from volume.limits import PAGE_SIZE_BYTES


def padded_page(text: bytes) -> bytes:
    return text.ljust(PAGE_SIZE_BYTES, b"\0")


class ViewInMemory:
    """A read snapshot of ten pages. Only those that were read are cached."""

    size_pages = 10

    def __init__(self) -> None:
        self.at_hand: set[PageNumber] = set()

    def get(self, page: PageNumber) -> bytes | None:
        return padded_page(b"view %d" % page) if page in self.at_hand else None

    async def read(self, pages: Sequence[PageNumber]) -> list[bytes]:
        await asyncio.sleep(0)
        return [padded_page(b"view %d" % page) for page in pages]
