"""The named pipes between call.sh and the instance. The sandbox has no program that could use a socket.

The script creates three pipes, and writes its process id to the instance's pipe `aws_s3`. Then they carry:

    aws_s3.ID.reply    an empty line once the instance has opened all three; at the end, SQLSTATE and a text
    aws_s3.ID.in       a line with the request, as JSON in hex; then the data of an export
    aws_s3.ID.out      the data of an import

The end of a pipe never means success, because a killed process closes its pipes, too.
"""

import os
import stat
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from db_instance.engines.owner import Owner
from runtime.loops import until_readable, until_writable

SUCCESS: Final = "00000"

_NAME: Final = "aws_s3"
_READ_BYTES: Final = 64 * 1024
_REQUEST_BYTES_MAX: Final = 128 * 1024
_REPLY_BYTES_MAX: Final = 4000
"""A write of this size to a pipe is atomic."""


class Call:
    """The instance's ends of the pipes of one run of the script. The methods raise OSError if the script has exited."""

    def __init__(self, folder: Path, id: int) -> None:
        self._ends: dict[str, int] = {}
        self._unread = b""
        try:
            for name, mode in (("in", os.O_RDONLY), ("out", os.O_WRONLY), ("reply", os.O_WRONLY)):
                self._ends[name] = _open_pipe(folder / f"{_NAME}.{id}.{name}", mode)
            os.write(self._ends["reply"], b"\n")
        except OSError:
            self.close()
            raise

    async def request(self) -> bytes:
        line = b""
        while b"\n" not in line:
            if len(line) > _REQUEST_BYTES_MAX or not (more := await self.read()):
                raise BrokenPipeError("the request is incomplete")
            line += more
        line, _, self._unread = line.partition(b"\n")
        return line

    async def read(self) -> bytes:
        """Return the next data of an export; empty at the end of the pipe."""
        unread, self._unread = self._unread, b""
        return unread or await _read(self._ends["in"])

    async def write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            await until_writable(self._ends["out"])
            with suppress(BlockingIOError):
                rest = rest[os.write(self._ends["out"], rest) :]

    def reply(self, sqlstate: str, text: str) -> bool:
        """Reply and close the pipes. Return False if the script has exited, or has its reply already."""
        line = f"{sqlstate} {text}".encode("unicode_escape")[:_REPLY_BYTES_MAX]  # valid in every encoding
        try:
            return bool(self._ends and os.write(self._ends["reply"], line + b"\n"))
        except OSError:
            return False
        finally:
            self.close()

    def close(self) -> None:
        while self._ends:
            os.close(self._ends.popitem()[1])


def listen(folder: Path, owner: Owner, name: str = _NAME) -> int:
    """Create the instance's pipe in the engine's socket directory, and return its descriptor."""
    for stale in folder.glob(f"{name}*"):
        stale.unlink()
    os.mkfifo(folder / name, 0o600)
    os.chown(folder / name, *owner, follow_symlinks=False)
    return _open_pipe(folder / name, os.O_RDWR)


async def lines(listener: int) -> AsyncIterator[bytes]:
    """Yield each word that is written to the instance's pipe. One read returns whole lines, because it empties the pipe."""
    while True:
        for line in (await _read(listener)).split():
            yield line


async def callers(listener: int) -> AsyncIterator[int]:
    """Yield the id of each script that calls."""
    async for id in lines(listener):
        if id.isdigit() and len(id) < 10:
            yield int(id)


def _open_pipe(path: Path, mode: int) -> int:
    """The engine's user owns the directory, so the path may be anything."""
    descriptor = os.open(path, mode | os.O_NONBLOCK | os.O_NOFOLLOW)
    if not stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(f"{path} is not a named pipe")
    return descriptor


async def _read(descriptor: int) -> bytes:
    while True:
        await until_readable(descriptor)
        with suppress(BlockingIOError):
            return os.read(descriptor, _READ_BYTES)
