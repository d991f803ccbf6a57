"""Builds the two kinds of page that the instance writes for PostgreSQL's recovery (bufpage.h). Pure."""

import struct
from functools import lru_cache
from typing import Final

from db_instance.engines.postgres.files.page_images import BLOCK_BYTES
from db_instance.engines.postgres.files.wal_records import aligned

_HEADER: Final = struct.Struct("=Q4xHHHH4x")
"""A page's LSN, the bounds of its free space, its special space, and its size and version."""
_VERSION: Final = BLOCK_BYTES | 4
_PLACEHOLDER: Final = _HEADER.pack(2**64 - 1, _HEADER.size, BLOCK_BYTES, BLOCK_BYTES, _VERSION)
_SEQUENCE_SPECIAL: Final = struct.pack("=I4x", 0x1717)

_SEEDS: Final = struct.unpack(
    ">32I",
    bytes.fromhex(
        "5B1F36E9 B8525960 02AB50AA 1DE66D2A 79FF467A 9BB9F8A3 217E7CD2 83E13D2C"
        "F8D4474F E39EB970 42C6AE16 993216FA 7B093B5D 98DAFF3C F718902A 0B1C9CDB"
        "E58F764B 187636BC 5D7B3BB1 E73DE7DE 92BEC979 CCA6C0B2 304A0979 85AA43D4"
        "783125BB 6CA8EAA2 E407EAC6 4B5CFC3E 9FBF8C76 15CA20BE F2CA9FD3 959BD756"
    ),
)
_PRIME: Final = 16777619
"""The constants of the page checksum (checksum_impl.h)."""


def placeholder(number: int) -> bytes:
    """Return the header of an empty page with the highest LSN, to which no record applies. The rest is zero."""
    return _with_checksum(_PLACEHOLDER, number)


def sequence_page(row: bytes) -> bytes:
    special = BLOCK_BYTES - len(_SEQUENCE_SPECIAL)
    upper = special - aligned(len(row))
    pointer = struct.pack("=I", upper | 1 << 15 | len(row) << 17)
    head = _HEADER.pack(0, _HEADER.size + len(pointer), upper, special, _VERSION) + pointer
    return _with_checksum((head.ljust(upper, b"\0") + row).ljust(special, b"\0") + _SEQUENCE_SPECIAL, 0)


def is_sequence(page: bytes) -> bool:
    return page[_HEADER.unpack_from(page)[3] :] == _SEQUENCE_SPECIAL


def _with_checksum(page: bytes, number: int) -> bytes:
    return page[:8] + struct.pack("=H", (_hash(page) ^ number) % 65535 + 1) + page[10:]


@lru_cache(maxsize=2)
def _hash(page: bytes) -> int:
    words, result = memoryview(page.ljust(BLOCK_BYTES, b"\0")).cast("I"), 0
    for column, seed in enumerate(_SEEDS):
        state = seed
        for word in (*words[column :: len(_SEEDS)], 0, 0):
            state = ((state ^ word) * _PRIME ^ (state ^ word) >> 17) & 0xFFFFFFFF
        result ^= state
    return result
