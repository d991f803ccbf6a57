"""Deletes the state files of prepared transactions that an unfinished checkpoint has left behind.

Recovery replays these transactions from the WAL, so it does not need the files, and they mislead it:

- PostgreSQL means to delete the file of a transaction that began after the last checkpoint. Since version 17 it computes
  a wrong name for it. It then skips the PREPARE record because the file exists, and the transaction is lost.
- With an incomplete file, PostgreSQL does not start.
"""

import re
import sys
from typing import Final

from db_instance.engines.data_directory import output_of
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.files.data import DataDirectory

_FOLDER: Final = "pg_twophase"
_NAME: Final = re.compile(r"^(?:[0-9A-F]{8}){1,2}$", re.MULTILINE)
"""The transaction's ID, which since version 17 follows its epoch. Older versions delete newer files themselves."""

_LENGTH: Final = slice(4, 8)
"""The bytes of a file that state its size."""


async def delete_unfinished_state_files(data: DataDirectory, binaries: Binaries) -> None:
    """Call this before each start on an existing database."""
    if not (names := _NAME.findall(await output_of("ls", data.path / _FOLDER) or "")):
        return
    epoch, id = map(int, (await data.control_data(binaries))["Latest checkpoint's NextXID"].split(":"))
    unfinished = [
        name
        for name in names
        if (len(name) > 8 and int(name, 16) >= epoch << 32 | id)
        or _is_incomplete(await data.read(f"{_FOLDER}/{name}"))
    ]
    if unfinished:
        await data.run(f"cd {_FOLDER} && rm {' '.join(unfinished)}")


def _is_incomplete(content: bytes) -> bool:
    return len(content) < max(_LENGTH.stop, int.from_bytes(content[_LENGTH], sys.byteorder))
