"""The workload of an append-only file with lines of any length and rare syncs, like a program's log or
configuration.

After a crash the file holds a prefix of what was written, at least up to the last fsync. It never ends in
zeros. After a clean stop it is complete.
"""

import asyncio
import random
from dataclasses import dataclass
from typing import Final

from tests.simulation.open_files import OpenFiles
from volume.errors import VolumeError

_PATH: Final = "/notes"


@dataclass(slots=True)
class AppendOnlyFile:
    """The model of the file, and the program that writes it."""

    written: bytes = b""
    durable: int = 0
    """The number of bytes that must survive a crash."""
    closed: bool = False
    """Whether the program has stopped writing."""
    _successor_saw: bytes | None = None

    def for_next_writer(self, found: bytes) -> "AppendOnlyFile":
        """Return the model for the next writer, based on what it finds.

        Raises AssertionError if a crash must not leave that.
        """
        self._successor_saw = found
        self.synced(self.durable)
        return AppendOnlyFile(found, len(found))

    def synced(self, size: int) -> None:
        self.durable = max(self.durable, size)
        found = self._successor_saw
        if found is not None:
            assert self.written.startswith(found), (
                f"the file ends with {found[-40:]!r}, which was never written"
            )
            assert len(found) >= self.durable, f"the file has {len(found)} bytes instead of {self.durable}"

    async def run(self, files: OpenFiles, rng: random.Random) -> None:
        """Append lines until the writer stops."""
        try:
            inode = await files.open(_PATH, create=True)
            while not self.closed:
                await asyncio.sleep(rng.expovariate(5.0))
                line = b"%d " % rng.getrandbits(64) * rng.choice([1, 20, 300])
                offset, self.written = len(self.written), self.written + line
                await files.write(inode, offset, line)
                if rng.random() < 0.1:
                    await files.sync(inode)
                    self.synced(offset + len(line))
        except VolumeError:
            return


async def read_back(files: OpenFiles) -> bytes:
    """Read the file as a new writer finds it."""
    if not await files.exists(_PATH):
        return b""
    inode = await files.find(_PATH)
    return await files.read(inode, 0, await files.size(inode))
