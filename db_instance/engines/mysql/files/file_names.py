"""Classifies MySQL's files by their names. Pure."""

import re
from struct import Struct
from typing import Final

from db_instance.engines.mysql.files.redo_log import HEADER_BYTES
from db_instance.files.file_names import FileNames, Purpose

_PAGE_BYTES: Final = 16384
_BINARY_LOG: Final = re.compile(rb"binlog\.\d+")
_SYSTEM: Final = re.compile(rb"mysql\.ibd|undo_\d{3}|.*\.ibu")
"""The data dictionary with the GTIDs, and the undo tablespaces. MySQL stops if it cannot write them."""

_PAGE_HEAD: Final = Struct(">4xI16xH40xQ")
"""A page's number, its type, and the ID of its index."""
_UNDO_LOG_PAGE, _SYSTEM_PAGE, _INDEX_PAGE = 2, 6, 17855
"""A system page is the header of a rollback segment."""
_INDEX_BITS: Final = 48
"""InnoDB's own indexes have larger IDs, which do not come from its counter."""


def _purpose(parent: Purpose, name: bytes) -> Purpose:
    if name == b"#innodb_redo" or parent is Purpose.LOG:
        return Purpose.LOG
    if _BINARY_LOG.fullmatch(name):
        return Purpose.SECOND_LOG
    if _SYSTEM.fullmatch(name):
        return Purpose.SYSTEM
    return Purpose.TABLE if name.endswith(b".ibd") else Purpose.OTHER


def _index_of(offset: int, data: bytes) -> int | None:
    """See `FileNames.index_of`. The number of a compressed page does not match its offset."""
    if offset % _PAGE_BYTES or len(data) % _PAGE_BYTES:
        return None
    newest = 0
    for at in range(0, len(data), _PAGE_BYTES):
        number, kind, index = _PAGE_HEAD.unpack_from(data, at)
        if number * _PAGE_BYTES != offset + at or kind not in (_INDEX_PAGE, _UNDO_LOG_PAGE, _SYSTEM_PAGE):
            return None
        newest = max(newest, index if kind == _INDEX_PAGE else 0)
    return None if newest >> _INDEX_BITS else newest


def _is_compressed(offset: int, data: bytes) -> bool:
    """Return True for a write of whole pages of a compressed table, which are smaller. Bytes 4 to 7 of a page hold
    its number."""
    number = int.from_bytes(data[4:8], "big")
    return any(number * size == offset > 0 and len(data) % size == 0 for size in (1024, 2048, 4096, 8192))


def _compressed_size(head: bytes) -> int:
    """Return bits 1 to 4 of the flags in a tablespace's first page. They are 0 unless it has ROW_FORMAT=COMPRESSED."""
    return int.from_bytes(head[54:58], "big") >> 1 & 0b1111


def _is_compressed_tablespace(head: bytes) -> bool:
    return _compressed_size(head) > 0


def page_bytes_of(head: bytes) -> int:
    """Return the size of the pages of the tablespace that begins with these bytes."""
    return 512 << shift if (shift := _compressed_size(head)) else _PAGE_BYTES


FILE_NAMES: Final = FileNames(
    _PAGE_BYTES,
    _purpose,
    is_temporary=lambda name: False,
    # InnoDB builds an index without redo, and without doublewrite it does not sync the index before it commits. A binary
    # log that is ahead of the redo would give readers a transaction that the next writer lacks. InnoDB relies on
    # the sync of a table only for a checkpoint, a new tablespace or the end of a DDL statement, and records each in the
    # redo log.
    order=(Purpose.TABLE, Purpose.LOG, Purpose.SECOND_LOG),
    ends_whole=_is_compressed,
    # If space runs out while InnoDB creates an index there, it leaves a root page that it cannot write. The server then
    # aborts, and so does every recovery, because the redo log has that page.
    must_grow=_is_compressed_tablespace,
    index_of=_index_of,
    log_header_bytes=HEADER_BYTES,
)
