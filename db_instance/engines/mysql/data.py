"""MySQL's data directory, as its instance reads and changes it."""

import struct
import uuid
from typing import Final

from db_instance.engines.data_directory import EngineDataDirectory
from db_instance.engines.mysql.accounts import PASSWORD_NOTE

_MAGIC_BYTES: Final = 4
_EVENT: Final = struct.Struct("<IB4xI6x")
"""The head of an event in a binary log: the second in which its statement began, its type, and its size."""
_COMMIT: Final = 16
_LAST_LOG_NUMBER: Final = 2**31 - 1


class MysqlData(EngineDataDirectory):
    async def replica_password(self) -> str:
        """Empty if there is no database yet."""
        return (await self.read(PASSWORD_NOTE)).decode()

    async def take_new_uuid(self) -> None:
        """The server's next transactions get GTIDs that no other server and no other history has used."""
        await self.write_note("data/auto.cnf", f"[auto]\nserver-uuid={uuid.uuid4()}")

    async def exhaust_binary_log_numbers(self) -> None:
        """The next server's first binary log gets the last possible number. Only for a reader's view of the volume."""
        await self.run(f": > binlog.{_LAST_LOG_NUMBER - 1}")

    async def last_commit_s(self) -> int:
        """A time not after the last commit in the binary logs, by the clock of the server that made it; 0 if there is none."""
        for path in reversed((await self.read("binlog.index")).decode(errors="replace").split()):
            if time_s := last_commit_in(await self.read(path.rpartition("/")[2])):
                return time_s
        return 0


def last_commit_in(binary_log: bytes) -> int:
    """After a crash the log may end with a part of an event."""
    found, at = 0, _MAGIC_BYTES
    while at + _EVENT.size <= len(binary_log):
        time_s, kind, size = _EVENT.unpack_from(binary_log, at)
        if size < _EVENT.size or (at := at + size) > len(binary_log):
            break
        if kind == _COMMIT:
            found = time_s
    return found
