"""Page 2 of a volume, which says that there is a file system, and in which format.

    offset  size  field
    ------  ----  -----
         0    12  magic     "sixfoldfiles"
        12     4  version   1 or 2; any change to a format of this package raises it

The rest of the page is zero. A new volume has only zeros here.

A volume has format 1 until it grows beyond 8 TiB, so older releases can use it until then. Format 2 adds the table of full
groups (full_groups.py), and keeps the upper bits of page numbers in bits that are zero in format 1.
"""

import struct
from typing import Final

from db_instance.files.pages import PAGE
from volume.errors import UnknownFormat
from volume.page import ZERO_PAGE

_SUPERBLOCK: Final = struct.Struct("<12sI")
_MAGIC: Final = b"sixfoldfiles"
_VERSION: Final = 2
_NARROW_VERSION: Final = 1


def encode_superblock(*, is_wide: bool) -> bytes:
    return _SUPERBLOCK.pack(_MAGIC, _VERSION if is_wide else _NARROW_VERSION).ljust(PAGE, b"\0")


def is_formatted(data: bytes) -> bool:
    """Return True if this page 2 belongs to a file system. Raises UnknownFormat if this release cannot read it."""
    if data == ZERO_PAGE:
        return False
    magic, version = _SUPERBLOCK.unpack_from(data)
    if magic != _MAGIC or version not in (_NARROW_VERSION, _VERSION):
        raise UnknownFormat(
            f"read superblock: {magic!r} version {version}, but this release reads only {_MAGIC!r} up to"
            f" version {_VERSION}; upgrade Sixfold on this machine"
        )
    return True
