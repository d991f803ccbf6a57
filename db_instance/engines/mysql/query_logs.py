"""MySQL's general and slow query logs, which each statement may write.

MySQL refuses a pipe for them. So the server sees a file in memory at each log's path, and the instance moves its
content to the file on disk.
"""

import asyncio
import mmap
import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from db_instance.engines.engine import EngineError
from db_instance.engines.owner import Owner
from db_instance.engines.paths import LOCAL
from runtime.clock import until_tick
from runtime.encryption.log_text import OWN_LOGS
from runtime.files.log_file import LogFile
from runtime.system.linux import punch_hole

_NAMES: Final = ("general.log", "slow.log")
_MEMORY: Final = "/dev/shm"
_IDLE_S: Final = 1.0
_BUSY_S: Final = 0.1


class _QueryLog:
    """One log's two files."""

    def __init__(self, path: Path, owner: Owner) -> None:
        # The engine's user owns the directory, and must not redirect the instance's writes.
        self._file = LogFile(path, files_kept=1, flags=os.O_NOFOLLOW | os.O_NONBLOCK)
        os.chown(path, *owner, follow_symlinks=False)
        self.fd, name = tempfile.mkstemp(prefix="sixfold-", dir=_MEMORY)
        os.fchown(self.fd, *owner)
        self.in_memory: Final = Path(name)
        self._moved = 0

    def move(self) -> bool:
        """Return whether the server has written anything."""
        if (size := os.fstat(self.fd).st_size) <= self._moved:
            return False
        self._file.append(OWN_LOGS.encrypt(os.pread(self.fd, size - self._moved, self._moved)))
        self._moved = size
        with suppress(OSError):
            punch_hole(self.fd, 0, size - size % mmap.PAGESIZE)
        return True


class QueryLogs:
    """The query logs of one run of the server."""

    def __init__(self) -> None:
        self._logs: dict[str, _QueryLog] = {}

    def open(self, folder: Path, owner: Owner) -> dict[str, Path]:
        """Return the files to mount, by the path at which the server sees them. Raises EngineError."""
        for name in _NAMES:
            try:
                self._logs[name] = _QueryLog(folder / name, owner)
            except OSError as error:  # the server would write to the disk itself
                if OWN_LOGS.is_on:
                    raise EngineError(f"cannot encrypt MySQL's {name}: {error}") from None
        return {f"{LOCAL}/{name}": log.in_memory for name, log in self._logs.items()}

    def unlink(self) -> None:
        """Call this once the files are mounted, so that a killed instance leaves nothing in memory."""
        for log in self._logs.values():
            log.in_memory.unlink(missing_ok=True)

    async def run(self) -> None:
        while True:
            moved = [log.move() for log in self._logs.values()]
            await asyncio.sleep(_BUSY_S if any(moved) else until_tick(_IDLE_S))

    def close(self) -> None:
        self.unlink()
        while self._logs:
            _, log = self._logs.popitem()
            log.move()
            os.close(log.fd)
