"""What the names of MySQL's files mean. Pure."""

import re
from typing import Final

from db_instance.files.file_names import FileNames, Purpose

_BINARY_LOG: Final = re.compile(rb"binlog\.\d+")


def _purpose(parent: Purpose, name: bytes) -> Purpose:
    if name == b"#innodb_redo" or parent is Purpose.LOG:
        return Purpose.LOG
    if _BINARY_LOG.fullmatch(name):
        return Purpose.AFTER_LOG
    # mysql.ibd holds the data dictionary and the GTIDs: MySQL stops if it cannot write them.
    return Purpose.TABLE if name.endswith(b".ibd") and name != b"mysql.ibd" else Purpose.OTHER


FILE_NAMES: Final = FileNames(block_bytes=16384, purpose=_purpose, is_temporary=lambda name: False)
