"""Access to an engine's data directory from its instance.

The directory is on a mount that the instance itself serves, so the instance would deadlock if it opened a file
there. It therefore reads files without the kernel, and runs other programs to write them.
"""

import asyncio
import os
import shlex
import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from db_instance.engines.engine import EngineEnvironment, EngineError, ReadFile
from runtime.system.children import exit_status

_RECEIVE_BYTES: Final = 65536


class EngineDataDirectory:
    """An engine's data directory at `path`, as the instance sees it. `read` is `EngineEnvironment.read`."""

    def __init__(self, path: Path, read: ReadFile) -> None:
        self.path = path
        self._read = read

    async def read(self, name: str, part: range | None = None) -> bytes:
        """Return the content of a file, or this range of its bytes; empty if it does not exist."""
        return await self._read(f"{self.path.name}/{name}", part) or b""

    async def read_marker(self, name: str) -> str:
        """Return the text of one of Sixfold's marker files beside the data directory; empty if it does not exist."""
        return (await self._read(name) or b"").decode().strip()

    async def write_marker(self, name: str, text: str) -> None:
        await self.run(
            f"printf '%s\\n' {shlex.quote(text)} > ../note && sync ../note && mv ../note ../{name} && sync .."
        )

    async def run(self, script: str) -> None:
        """Run a shell script in the directory. One script is faster than several programs, and clients wait for it."""
        # The script may contain a password, so it appears neither on the command line nor in the error.
        if await output_of("sh", text=f"cd {shlex.quote(str(self.path))} && {script}") is None:
            raise EngineError(f"the files in {self.path} cannot be changed")


async def move_to_volume(env: EngineEnvironment, made: Path) -> None:
    """Move a new database from local disk to the volume, as its data directory.

    The directory is named `new` until it is complete, so an interrupted attempt does not look like a database.
    """
    await output_of("chown", ":".join(map(str, env.owner)), env.volume)
    # `new*`, not `new`: the kernel would cache that `new` does not exist, and miss the directory that is copied
    # there.
    await output_of("sh", text=f"rm -rf {shlex.quote(str(env.volume))}/new*")
    await env.copy_in(made, "new")
    await asyncio.to_thread(shutil.rmtree, made)
    await env.make_durable()
    if await output_of("mv", "--no-target-directory", env.volume / "new", env.volume / "data") is None:
        raise EngineError("the new database cannot get its name: does the volume belong to another engine?")


async def output_of(*command: str | Path, text: str = "") -> str | None:
    """Run a program with `text` as its input. Return its output, or None if it fails."""
    loop, (ours, its) = asyncio.get_running_loop(), socket.socketpair()
    with ours:
        with its:
            program = subprocess.Popen(  # noqa: ASYNC220 (see children.py)
                command,
                env={"PATH": os.defpath, "LC_ALL": "C"},
                stdin=its.fileno(),
                stdout=its.fileno(),
                stderr=subprocess.DEVNULL,
            )
        ours.setblocking(False)
        output = bytearray()
        # Both errors mean that the program has exited without reading its input. Its output arrives anyway.
        with suppress(BrokenPipeError, ConnectionResetError):
            await loop.sock_sendall(ours, text.encode())
            ours.shutdown(socket.SHUT_WR)
        with suppress(ConnectionResetError):
            while more := await loop.sock_recv(ours, _RECEIVE_BYTES):
                output += more
    return output.decode() if await exit_status(program) == 0 else None
