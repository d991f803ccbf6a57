"""Finds the names of databases and superusers in PostgreSQL's catalog files. Pure.

A connection needs both names, and users may change all of them. The result is only a list of candidates: the files
also contain deleted rows, and lack the changes since the last checkpoint.
"""

import struct
from collections.abc import Iterator
from typing import Final

DATABASES: Final = 1262
"""The OID of the catalog pg_database."""
SUPERUSERS: Final = 1260
"""The OID of the catalog pg_authid."""

_BLOCK_BYTES: Final = 8192
_BLOCK_HEADER: Final = struct.Struct("=12xH10x")
"""The page header with `pd_lower`: the end of the line pointers, which follow the header."""
_IN_USE: Final = 1
_HEADER_SIZE_AT: Final = 22
_ROW: Final = struct.Struct("=I64s?")
"""Rows of both catalogs begin with an OID and a name. In pg_authid, `rolsuper` follows."""


def file_number(file_map: bytes, catalog: int) -> int:
    """Return a catalog's file node, which VACUUM FULL changes. `file_map` is the content of pg_filenode.map."""
    pairs = struct.iter_unpack("=II", file_map[8 : len(file_map) // 8 * 8])
    return next((int(file) for number, file in pairs if number == catalog), catalog)


def names_in(file: bytes, catalog: int) -> list[str]:
    """Return the names of the databases or superusers in a catalog's file, the oldest first."""
    blocks = (file[end - _BLOCK_BYTES : end] for end in range(_BLOCK_BYTES, len(file) + 1, _BLOCK_BYTES))
    rows = sorted(_ROW.unpack_from(row) for block in blocks for row in _rows(block) if len(row) >= _ROW.size)
    names = (name.partition(b"\0")[0] for _, name, is_super in rows if is_super or catalog == DATABASES)
    return [name.decode(errors="replace") for name in dict.fromkeys(names)]


def _rows(block: bytes) -> Iterator[bytes]:
    (pointers_end,) = _BLOCK_HEADER.unpack_from(block)
    for (pointer,) in struct.iter_unpack("=I", block[_BLOCK_HEADER.size : pointers_end // 4 * 4]):
        at, state, size = pointer & 0x7FFF, pointer >> 15 & 3, pointer >> 17
        row = block[at : at + size]
        if state == _IN_USE and len(row) > _HEADER_SIZE_AT:
            yield row[row[_HEADER_SIZE_AT] :]
