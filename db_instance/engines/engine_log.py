"""An engine's standard output and error. They are a pipe to the instance, so the engine never waits for the disk."""

import asyncio
import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from runtime.encryption.log_text import OWN_LOGS
from runtime.files.log_file import LogFile
from runtime.loops import until_readable
from volume.limits import MIB

_LINES_SHOWN: Final = 40
_TAIL_BYTES: Final = 1000 * _LINES_SHOWN
_PIPE_BYTES: Final = MIB
_BATCH_S: Final = 0.01
"""An engine that logs every statement wakes the event loop only at this interval."""


class EngineLog:
    """Copies the output of an engine's programs to a file, and keeps its end in memory."""

    def __init__(self, path: Path) -> None:
        self._file = LogFile(path, files_kept=1)
        self._tail = b""
        self._pipes: dict[int, asyncio.Task[None]] = {}

    def new_pipe(self) -> int:
        """Begin the output of a new program, and return the descriptor for it, which the caller must close."""
        self.drain()
        self._tail = b""
        pipe, output = os.pipe()
        os.set_blocking(pipe, False)
        with suppress(OSError):  # the user has reached the kernel's limit
            fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
        self._pipes[pipe] = asyncio.create_task(self._copy(pipe))
        return output

    def drain(self) -> None:
        """Take all that the programs have written so far."""
        for pipe in self._pipes:
            self._read(pipe)

    def last_lines(self) -> list[str]:
        """Return the last lines since the start of the most recent program."""
        self.drain()
        return self._tail.decode(errors="replace").splitlines()[-_LINES_SHOWN:]

    async def _copy(self, pipe: int) -> None:
        try:
            while self._read(pipe):
                await asyncio.sleep(_BATCH_S)
                await until_readable(pipe)
        finally:
            self._read(pipe)
            del self._pipes[pipe]
            os.close(pipe)

    def _read(self, pipe: int) -> bool:
        """Return False at the end of the output."""
        with suppress(BlockingIOError):
            if not (data := os.read(pipe, _PIPE_BYTES)):
                return False
            self._file.append(OWN_LOGS.encrypt(data))
            self._tail = (self._tail + data[-_TAIL_BYTES:])[-_TAIL_BYTES:]
        return True
