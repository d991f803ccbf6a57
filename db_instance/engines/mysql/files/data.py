"""MySQL's data directory, as its instance reads and changes it."""

import re
import secrets
import shlex
import struct
import uuid
from typing import Final

from cluster.engines.binlog_positions import file_and_offset
from db_instance.engines.data_directory import EngineDataDirectory
from db_instance.engines.mysql.configuration.accounts import PASSWORD_FILE

_MAGIC_BYTES: Final = 4
_EVENT: Final = struct.Struct("<IB4xI6x")
"""The header of an event in a binary log: the second in which its statement began, its type, and its size."""
_COMMIT: Final = 16
_LAST_LOG_NUMBER: Final = 2**31 - 1
_GAP_MAX: Final = 2**20


def repair_script(data: str) -> str:
    """Return shell commands that remove what a crash may leave in this directory, and MySQL cannot start with.

    InnoDB creates, fills and syncs a marker before it truncates an undo tablespace. So an empty one marks nothing.
    """
    return f'for file in {shlex.quote(data)}/undo_*_trunc.log; do [ ! -e "$file" ] || [ -s "$file" ] || rm "$file"; done'


class MysqlData(EngineDataDirectory):
    """Reads and changes the files in MySQL's data directory: the replica password, the UUID and the binary logs."""

    async def replica_password(self) -> str:
        """Return the password of the replication account; empty if there is no database yet."""
        return (await self.read(PASSWORD_FILE)).decode()

    async def take_new_uuid(self) -> None:
        """Give the server a new UUID, so that its next GTIDs are unique among all servers and histories."""
        await self.write_marker("data/auto.cnf", f"[auto]\nserver-uuid={uuid.uuid4()}")

    async def exhaust_binary_log_numbers(self) -> None:
        """Make the next server's first binary log get the last possible number. Use this only in a reader's local
        overlay."""
        await self.run(f": > binlog.{_LAST_LOG_NUMBER - 1}")

    async def skip_binary_log_numbers(self) -> None:
        """Make the next server's binary logs get names that no abandoned history has used.

        A replica that follows such a history by file and position then gets error 1236. The gap is random, because
        several histories may begin at the same point. MySQL continues after the highest number in the directory, and
        leading zeros distinguish the empty file with that number from the logs.
        """
        index = (await self.read("binlog.index")).decode(errors="replace")
        number = max(map(int, re.findall(r"binlog\.(\d+)", index)), default=0)
        most = min(_GAP_MAX, (_LAST_LOG_NUMBER - number) // 1024)
        number += most // 16 + secrets.randbelow(most + 1)
        await self.run(f"rm -f binlog.{'?' * 12} && : > binlog.{number:012d} && sync .")

    async def cut_binary_log(self, position: int) -> None:
        """Discard the binary log from this position on, so that recovery rolls back the transactions there.

        They must not have been synced, or InnoDB may have committed them. So only the last file is ever cut.
        """
        name, offset = file_and_offset(position)
        if (await self.read("binlog.index")).decode(errors="replace").rstrip().endswith(name):
            await self.run(f"truncate --no-create --size='<{offset}' {name} && sync {name}")

    async def last_commit_s(self) -> int:
        """Return a lower bound for the time of the last commit in the binary logs, by its server's clock; 0 if
        there is none."""
        for path in reversed((await self.read("binlog.index")).decode(errors="replace").split()):
            if time_s := last_commit_in(await self.read(path.rpartition("/")[2])):
                return time_s
        return 0


def last_commit_in(binary_log: bytes) -> int:
    """Return the timestamp of the last commit in a binary log, which may end with a partial event after a crash."""
    found, at = 0, _MAGIC_BYTES
    while at + _EVENT.size <= len(binary_log):
        time_s, kind, size = _EVENT.unpack_from(binary_log, at)
        if size < _EVENT.size or (at := at + size) > len(binary_log):
            break
        if kind == _COMMIT:
            found = time_s
    return found
