"""What the WAL's records say about whole files: which ones they create, copy, truncate and delete. Pure.

The layouts are the same in PostgreSQL 15 to 18 (xact.h, storage_xlog.h, dbcommands_xlog.h and pg_database.h).
"""

import struct
from typing import Final, NamedTuple

from db_instance.engines.postgres.files.page_images import row_in
from db_instance.engines.postgres.files.pages import is_sequence
from db_instance.engines.postgres.files.wal_records import (
    GLOBAL_TABLESPACE,
    INIT_FORK,
    RELATION,
    SIZE,
    Block,
    Record,
)

# Values of `Record.kind`
HINT, PAGE_IMAGES = 0x00A0, 0x00B0
TRANSACTION_ENDS: Final = (0x0180, 0x01A0, 0x01B0, 0x01C0)
"""Commit and abort, also of a prepared transaction, if the record has more than a time."""
CREATE_FORK, TRUNCATE = 0x0210, 0x0220
COPY_DATABASE, DROP_DATABASE = 0x0400, 0x0420
DELETE_ROW, OVERWRITE_ROW = 0x0A10, 0x0A70
SEQUENCE: Final = 0x0F00
BRIN_INSERTS: Final = (0x1110, 0x1120, 0x1190, 0x11A0)

_TRANSACTION: Final = struct.Struct("=8xI")
_HAS_DATABASE, _HAS_SUBTRANSACTIONS, _HAS_RELATIONS = 1, 2, 4
_TRUNCATES_MAIN_FORK: Final = 1
_DATABASE_ROW: Final = struct.Struct("=I76xi")
"""The OID and `datconnlimit`."""
_INVALID: Final = -2
_SEQUENCE_ROW: Final = struct.Struct("=8xqx")
"""`log_cnt`, in the last bytes of a sequence's row."""
_FIRST_USER_OID: Final = 16384


class Folder(NamedTuple):
    """A database's directory in one tablespace. It equals the first two fields of its blocks."""

    tablespace: int
    database: int


def removed_from(record: Record) -> list[Block]:
    """Return the first removed block of each relation that the record drops or truncates."""
    data = record.data
    if record.kind == TRUNCATE:
        size, *relation, flags = struct.unpack_from("=5I", data)
        return [Block._make((*relation, size, 0))] if flags & _TRUNCATES_MAIN_FORK else []
    if (
        record.kind not in TRANSACTION_ENDS
        or not (flags := _TRANSACTION.unpack_from(data)[0]) & _HAS_RELATIONS
    ):
        return []
    at = _TRANSACTION.size + (8 if flags & _HAS_DATABASE else 0)
    if flags & _HAS_SUBTRANSACTIONS:
        at += SIZE.size * (1 + SIZE.unpack_from(data, at)[0])
    relations = data[at + SIZE.size :][: RELATION.size * SIZE.unpack_from(data, at)[0]]
    return [Block._make((*each, 0, 0)) for each in RELATION.iter_unpack(relations)]


def dropped_folders(record: Record) -> list[Folder]:
    if record.kind != DROP_DATABASE:
        return []
    database, count = struct.unpack_from("=II", record.data)
    return [Folder(each, database) for each in struct.unpack_from(f"=8x{count}I", record.data)]


def source_and_copy(record: Record) -> tuple[Folder, Folder]:
    """Decode a record of the kind COPY_DATABASE."""
    database, tablespace, source, source_tablespace = struct.unpack_from("=4I", record.data)
    return Folder(source_tablespace, source), Folder(tablespace, database)


def invalid_database(record: Record) -> int | None:
    """Return the database that the record marks as invalid. No other shared catalog is updated in place."""
    if record.kind != OVERWRITE_ROW:
        return None
    block, _, row, image = record.references[0]
    if block.tablespace != GLOBAL_TABLESPACE:
        return None
    if image and not row:
        row = row_in(image.page(), *struct.unpack_from("=H", record.data))
    if len(row) < _DATABASE_ROW.size:
        return None
    database, limit = _DATABASE_ROW.unpack_from(row)
    return int(database) if limit == _INVALID else None


def row_of(record: Record) -> tuple[Block, bytes]:
    """Return the block and the line pointer of a record of the kind DELETE_ROW or OVERWRITE_ROW."""
    return record.references[0].block, record.data[4:6] if record.kind == DELETE_ROW else record.data[:2]


def init_fork(record: Record) -> tuple[Block, bytes] | None:
    """Return the first block of the init fork that the record creates, or fills with a sequence's row."""
    if record.kind == CREATE_FORK:
        *relation, fork = struct.unpack_from("=4I", record.data)
        return (Block._make((*relation, 0, fork)), b"") if fork == INIT_FORK else None
    if record.kind == SEQUENCE and (block := record.references[0].block).fork == INIT_FORK:
        return block, record.data[RELATION.size :]
    return None


def copied_sequence(record: Record) -> Block | None:
    """Return the block of a sequence that the record copies with a `log_cnt` above 0."""
    if record.kind not in (SEQUENCE, PAGE_IMAGES):
        return None
    block, _, _, image = record.references[0]
    if block.number or block.fork or block.relation < _FIRST_USER_OID:
        return None
    if record.kind == SEQUENCE:
        row = record.data
    elif image and is_sequence(page := image.page()):
        row = row_in(page, 1)
    else:
        return None
    return block if _SEQUENCE_ROW.unpack(row[-_SEQUENCE_ROW.size :])[0] > 0 else None
