"""Classifies PostgreSQL's files by their names. Pure."""

import re
from typing import Final

from db_instance.engines.postgres.files.wal_files import is_recycled
from db_instance.files.file_names import FileNames, Purpose

_FOLDERS: Final = {b"pg_wal": Purpose.LOG, b"base": Purpose.TABLE, b"pg_tblspc": Purpose.TABLE}

_OF_SERVER: Final = (b"pg_", b"PG_VERSION")
"""Files with these prefixes are stored among the tables, but PostgreSQL stops if it cannot write them."""

_TEMPORARY: Final = re.compile(
    rb"t\d+_\d+(_(fsm|vm|init))?(\.\d+)?|xid-\d+-lsn-\w+-\w+\.spill|pgsql_tmp\d+\.\d+"
)
"""Matches the files of temporary relations (t3_16384.1: session 3, relation 16384, second gigabyte), the transactions that
logical decoding spills, and the temporary files of a query in a tablespace."""

_REPLAYED: Final = re.compile(rb"data/(global|base/\d+|pg_tblspc/\d+/[^/]+/\d+)/\d+(_init)?(\.\d+)?")
"""Matches the forks that replay reproduces. A standby's visibility map and free space map differ from the writer's,
and replay dirties their pages only if its own version changes (docs/internals/failover.md#what-a-rebase-shares)."""

FILE_NAMES: Final = FileNames(
    block_bytes=8192,
    purpose=lambda parent, name: _FOLDERS.get(name, Purpose.OTHER if name.startswith(_OF_SERVER) else parent),
    is_temporary=lambda name: _TEMPORARY.fullmatch(name) is not None,
    recycled_in=(b"data", b"pg_wal"),
    is_recycled=is_recycled,
    is_shared=_REPLAYED.fullmatch,
)
