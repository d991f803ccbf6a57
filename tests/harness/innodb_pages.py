"""The headers of InnoDB's pages, for tests without a server."""

import struct
from typing import Final

PAGE_BYTES: Final = 16384
UNDO_LOG, ROLLBACK_SEGMENT, ALLOCATION, LOB, INDEX = 2, 6, 8, 23, 17855


def innodb_page(number: int, kind: int = INDEX, index: int = 0, content: bytes = b"") -> bytes:
    return (struct.pack(">4xI16xH40xQ", number, kind, index) + content).ljust(PAGE_BYTES, b"\0")
